package pki

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jcmturner/gofork/encoding/asn1"
	"github.com/jcmturner/gokrb5/v8/asn1tools"
	"github.com/jcmturner/gokrb5/v8/gssapi"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
	"github.com/twmb/franz-go/pkg/sasl"
)

// Keytab holds the keys of Kerberos services, and issues their tickets in place of a KDC.
type Keytab struct{ keys *keytab.Keytab }

// NewKeytab returns a keytab for principals such as kafka/host@REALM.
func NewKeytab(password string, principals ...string) Keytab {
	keys := keytab.New()
	for _, principal := range principals {
		name, realm, _ := strings.Cut(principal, "@")
		must(0, keys.AddEntry(name, realm, password, time.Unix(1, 0), 1, etypeID.AES128_CTS_HMAC_SHA1_96))
	}
	return Keytab{keys}
}

// File returns the content of the keytab file.
func (k Keytab) File() []byte { return must(k.keys.Marshal()) }

// Ticket is a GSSAPI client with a service ticket.
type Ticket struct {
	Keytab          Keytab
	Client, Service string        // principals
	ClaimedRealm    string        // of the client, in the authenticator; empty for the true one
	Age             time.Duration // the ticket is valid for one hour
}

// Name implements sasl.Mechanism.
func (Ticket) Name() string { return "GSSAPI" }

// Authenticate implements sasl.Mechanism.
func (t Ticket) Authenticate(context.Context, string) (sasl.Session, []byte, error) {
	client, clientRealm := types.ParseSPNString(t.Client)
	service, serviceRealm := types.ParseSPNString(t.Service)
	issued := time.Now().UTC().Add(-t.Age)
	ticket, key, err := messages.NewTicket(client, clientRealm, service, serviceRealm, types.NewKrbFlags(),
		t.Keytab.keys, etypeID.AES128_CTS_HMAC_SHA1_96, 1, issued, issued, issued.Add(time.Hour), issued)
	if err != nil {
		return nil, nil, err
	}
	if t.ClaimedRealm != "" {
		clientRealm = t.ClaimedRealm
	}
	request := must(messages.NewAPReq(ticket, key, must(types.NewAuthenticator(clientRealm, client))))
	token := slices.Concat(must(asn1.Marshal(gssapi.OIDKRB5.OID())), []byte{1, 0}, must(request.Marshal()))
	return kerberosSession{key}, asn1tools.AddASNAppTag(token, 0), nil
}

type kerberosSession struct{ key types.EncryptionKey }

func (s kerberosSession) Challenge(message []byte) (bool, []byte, error) {
	var offer gssapi.WrapToken
	if err := offer.Unmarshal(message, true); err != nil {
		return false, nil, err
	}
	if ok, _ := offer.Verify(s.key, keyusage.GSSAPI_ACCEPTOR_SEAL); !ok {
		return false, nil, errors.New("the server's token has a wrong checksum")
	}
	return true, must(must(gssapi.NewInitiatorWrapToken(offer.Payload, s.key)).Marshal()), nil
}
