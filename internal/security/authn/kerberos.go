package authn

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jcmturner/gofork/encoding/asn1"
	"github.com/jcmturner/gokrb5/v8/asn1tools"
	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/gssapi"
	"github.com/jcmturner/gokrb5/v8/iana"
	"github.com/jcmturner/gokrb5/v8/iana/asnAppTag"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/iana/flags"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/iana/msgtype"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/spnego"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/stelelog/stele/internal/base/config"
)

// kerberos is the server side of GSSAPI (RFC 4752) with Kerberos 5 (RFC 4121). It never contacts the KDC. As in Kafka,
// it offers no security layer: SASL_SSL provides integrity and privacy.
type kerberos struct {
	keytab  *keytab.Keytab
	service types.PrincipalName
	skew    time.Duration
	names   kerberosRules
	replays *replayCache
}

// keytab returns the keytab of a login module, and its principal.
func (l *loader) keytab(m loginModule, defaultRealm string) (kt *keytab.Keytab, name, realm string, err error) {
	path := strings.TrimPrefix(m.options["keyTab"], "file:")
	name, realm, hasRealm := strings.Cut(m.options["principal"], "@")
	if path == "" || name == "" {
		return nil, "", "", errors.New("the JAAS login module Krb5LoginModule needs the options keyTab and principal")
	}
	if !hasRealm {
		realm = defaultRealm
	}
	data, err := l.read(path)
	if err != nil {
		return nil, "", "", fmt.Errorf("JAAS option keyTab: %w", err)
	}
	if kt, err = parseKeytab(data); err != nil {
		return nil, "", "", fmt.Errorf("%s is not a valid keytab", path) // the library's errors quote the keys
	}
	// Keys of other principals in the same file must not authenticate clients.
	all := kt.Entries
	kt.Entries = nil
	for _, entry := range all {
		if entry.Principal.Realm == realm && strings.Join(entry.Principal.Components, "/") == name {
			kt.Entries = append(kt.Entries, entry)
		}
	}
	if len(kt.Entries) == 0 {
		return nil, "", "", fmt.Errorf("the keytab %s has no key for %s@%s; list it with `klist -k`", path, name, realm)
	}
	return kt, name, realm, nil
}

func parseKeytab(data []byte) (kt *keytab.Keytab, err error) {
	defer recoverInvalid(&err)
	kt = keytab.New()
	return kt, kt.Unmarshal(data)
}

func (l *loader) kerberos(v config.BrokerValues, m loginModule, replays *replayCache) (*kerberos, error) {
	c, err := l.krb5Config(v)
	if err != nil {
		return nil, err
	}
	defaultRealm := c.LibDefaults.DefaultRealm
	kt, name, realm, err := l.keytab(m, defaultRealm)
	if err != nil {
		return nil, err
	}
	if defaultRealm == "" {
		defaultRealm = realm
	}
	k := &kerberos{keytab: kt, skew: c.LibDefaults.Clockskew, replays: replays}
	k.service, _ = types.ParseSPNString(name)
	k.names, err = parseKerberosRules(v.List(config.SASLKerberosPrincipalToLocalRules), defaultRealm)
	return k, err
}

// A kerberosSession is an exchange whose ticket has been verified.
type kerberosSession struct {
	user     string
	key      types.EncryptionKey
	sequence uint32 // of this end's first wrap token; it starts at the client's number
}

func (k *kerberos) begin(client net.IP) step {
	return func(_ context.Context, message []byte) (out outcome, err error) {
		defer recoverInvalid(&err)
		var token spnego.KRB5Token
		if token.Unmarshal(message) != nil || !token.IsAPReq() {
			return outcome{}, errors.New("the first message is not a Kerberos AP-REQ")
		}
		request := &token.APReq
		session, err := k.verify(request, client)
		if err != nil {
			return outcome{}, err
		}
		if !types.IsFlagSet(&request.APOptions, flags.APOptionMutualRequired) {
			return session.offerLayers(context.Background(), nil)
		}
		reply, err := mutualReply(request, session.sequence)
		return outcome{challenge: reply, next: session.offerLayers}, err
	}
}

func (k *kerberos) verify(request *messages.APReq, client net.IP) (*kerberosSession, error) {
	if !request.Ticket.SName.Equal(k.service) {
		return nil, fmt.Errorf("the client has a ticket for %.128s, but this node is %s; the advertised host name and "+
			"sasl.kerberos.service.name must match that", request.Ticket.SName.PrincipalNameString(),
			k.service.PrincipalNameString())
	}
	request.Ticket.EncPart.KVNO = k.keyVersion(request.Ticket.EncPart)
	if ok, err := request.Verify(k.keytab, k.skew, types.HostAddressFromNetIP(client), &k.service); !ok {
		return nil, fmt.Errorf("the Kerberos ticket was rejected: %w", err)
	}
	if k.replays.seen(request.EncryptedAuthenticator.Cipher, k.skew) {
		return nil, errors.New("the Kerberos authenticator is a replay")
	}
	ticket, authenticator := request.Ticket.DecryptedEncPart, request.Authenticator
	session := &kerberosSession{key: ticket.Key, sequence: uint32(authenticator.SeqNumber)}
	if len(authenticator.SubKey.KeyValue) > 0 {
		session.key = authenticator.SubKey
	}
	if t := session.key.KeyType; t == etypeID.RC4_HMAC || t == etypeID.DES3_CBC_SHA1_KD {
		return nil, errors.New("the Kerberos session key is RC4 or 3DES; enable AES for this principal")
	}
	// The name comes from the ticket, which the KDC wrote. The client chooses the realm in the authenticator.
	var err error
	session.user, err = k.names.user(ticket.CName.NameString, ticket.CRealm)
	return session, err
}

// keyVersion returns the version of the key with which to decrypt a ticket. If the keytab lacks the ticket's version,
// that is the newest key of the encryption type, as in Java: keytabs made with ktutil or ktpass often have the right
// key under another number.
func (k *kerberos) keyVersion(ticket types.EncryptedData) (newest int) {
	for _, entry := range k.keytab.Entries {
		if entry.Key.KeyType != ticket.EType {
			continue
		}
		if entry.KVNO == uint32(ticket.KVNO) {
			return ticket.KVNO
		}
		newest = max(newest, int(entry.KVNO))
	}
	return newest
}

// mutualReply returns the AP-REP token that proves this node's identity to the client.
func mutualReply(request *messages.APReq, sequence uint32) ([]byte, error) {
	part, err := asn1.Marshal(messages.EncAPRepPart{
		CTime: request.Authenticator.CTime, Cusec: request.Authenticator.Cusec, SequenceNumber: int64(sequence),
	})
	if err != nil {
		return nil, err
	}
	encrypted, err := crypto.GetEncryptedData(asn1tools.AddASNAppTag(part, asnAppTag.EncAPRepPart),
		request.Ticket.DecryptedEncPart.Key, keyusage.AP_REP_ENCPART, 0)
	if err != nil {
		return nil, err
	}
	reply, err := asn1.Marshal(messages.APRep{PVNO: iana.PVNO, MsgType: msgtype.KRB_AP_REP, EncPart: encrypted})
	if err != nil {
		return nil, err
	}
	mechanism, err := asn1.Marshal(gssapi.OIDKRB5.OID())
	tokenID := []byte{2, 0}
	return asn1tools.AddASNAppTag(slices.Concat(mechanism, tokenID, asn1tools.AddASNAppTag(reply, asnAppTag.APREP)), 0), err
}

// noSecurityLayer is the bit for plain data in the security layer negotiation.
const noSecurityLayer = 1

func (s *kerberosSession) offerLayers(context.Context, []byte) (outcome, error) {
	const sentByAcceptor = 1
	offer := gssapi.WrapToken{Flags: sentByAcceptor, SndSeqNum: uint64(s.sequence), Payload: []byte{noSecurityLayer, 0, 0, 0}}
	if err := offer.SetCheckSum(s.key, keyusage.GSSAPI_ACCEPTOR_SEAL); err != nil {
		return outcome{}, err
	}
	offer.EC = uint16(len(offer.CheckSum))
	challenge, err := offer.Marshal()
	return outcome{challenge: challenge, next: s.acceptLayer}, err
}

// acceptLayer verifies the client's choice. Like Kafka, it ignores the authorization id that follows.
func (s *kerberosSession) acceptLayer(_ context.Context, message []byte) (outcome, error) {
	var choice gssapi.WrapToken
	if err := choice.Unmarshal(message, false); err != nil {
		return outcome{}, errors.New("the final GSSAPI message is malformed")
	}
	if data := message[gssapi.HdrLen:]; choice.RRC > 0 && len(data) > 0 { // Windows rotates the data (RFC 4121, 4.2.5)
		n := int(choice.RRC) % len(data)
		data = slices.Concat(data[n:], data[:n])
		choice.Payload, choice.CheckSum = data[:len(choice.Payload)], data[len(choice.Payload):]
	}
	if ok, _ := choice.Verify(s.key, keyusage.GSSAPI_INITIATOR_SEAL); !ok { // its error has the expected checksum
		return outcome{}, errors.New("the final GSSAPI message has a wrong checksum")
	}
	if len(choice.Payload) < 4 || choice.Payload[0]&noSecurityLayer == 0 {
		return outcome{}, errors.New("the client requires a GSSAPI security layer; use SASL_SSL instead")
	}
	return outcome{user: s.user}, nil
}

// replayCache remembers authenticators for as long as their timestamps are acceptable. The library's own cache is
// global, has a goroutine that cannot be stopped, and rejects two connections that start in the same microsecond.
type replayCache struct {
	mu            sync.Mutex
	started       time.Time // of recent
	recent, older map[[16]byte]struct{}
}

// maxReplays bounds each generation of a replayCache. Only clients with a valid ticket add entries.
const maxReplays = 1 << 18

func (c *replayCache) seen(authenticator []byte, skew time.Duration) bool {
	sum := sha256.Sum256(authenticator)
	key := [16]byte(sum[:])
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.recent == nil || time.Since(c.started) > 2*skew || len(c.recent) >= maxReplays {
		c.started, c.recent, c.older = time.Now(), map[[16]byte]struct{}{}, c.recent
	}
	_, recent := c.recent[key]
	_, older := c.older[key]
	c.recent[key] = struct{}{}
	return recent || older
}
