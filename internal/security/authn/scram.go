package authn

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
)

// The SCRAM messages (RFC 5802) are handled here, on the standard library's HMAC and PBKDF2, because SCRAM libraries
// reject the nonce of librdkafka before 2.6.1, which most Linux distributions ship.

// defaultIterations is Kafka's default and minimum iteration count.
const defaultIterations = 4096

// scramHash is one of the SCRAM mechanisms.
type scramHash struct {
	id  int8 // in metadata records
	new func() hash.Hash
}

var scramHashes = map[string]scramHash{
	config.MechanismScram256: {1, sha256.New},
	config.MechanismScram512: {2, sha512.New},
}

func (h scramHash) sign(key []byte, text string) []byte {
	mac := hmac.New(h.new, key)
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

func (h scramHash) digest(data []byte) []byte {
	d := h.new()
	d.Write(data)
	return d.Sum(nil)
}

func (h scramHash) salted(password string, salt []byte, iterations int32) []byte {
	key, _ := pbkdf2.Key(h.new, password, salt, int(iterations), h.new().Size()) // fails only in FIPS-only mode
	return key
}

// credential returns the stored form of a salted password.
func (h scramHash) credential(user string, salted, salt []byte, iterations int32) *metadata.UserScramCredentialRecord {
	return &metadata.UserScramCredentialRecord{
		Name: user, Mechanism: h.id, Salt: salt, Iterations: iterations,
		StoredKey: h.digest(h.sign(salted, "Client Key")), ServerKey: h.sign(salted, "Server Key"),
	}
}

// scram is the server side of a SCRAM mechanism, for users and delegation tokens in the metadata log.
type scram struct {
	scramHash
	metadata    func() *metadata.Image
	clusterID   string // derives salts that are the same on every node
	tokenSecret string // delegation.token.secret.key
	// On a controller listener, this node's own user name and password are accepted too. Controllers must authenticate
	// each other before they can read the metadata log.
	ownUser      string
	ownPasswords []string // a second one while the nodes change their password
	// rejectedUser is treated as unknown. It keeps the nodes' password from working on a listener for applications.
	rejectedUser string

	mu      sync.Mutex
	derived map[string]*metadata.UserScramCredentialRecord // keys of tokens and of ownUser
}

// maxDerived bounds scram.derived.
const maxDerived = 4096

// A scramAccount is the result of looking up a user name.
type scramAccount struct {
	user       string
	salt       []byte
	iterations int32
	accepted   []*metadata.UserScramCredentialRecord // all with this salt; none for an unknown user
	expires    time.Time
	// stored is the source of the first storedCount elements of accepted. The others are the node's own passwords.
	stored      *StoredCredential
	storedCount int
}

// StoredCredential refers to a SCRAM credential or a delegation token in the metadata log. It is safe for concurrent use.
type StoredCredential struct {
	metadata func() *metadata.Image
	tokenID  string            // empty for a user's credential
	user     metadata.ScramKey // unused for a token
	key      []byte            // the StoredKey of the password with which the client has logged in
}

// IsOld reports whether the client's password has been replaced.
func (c *StoredCredential) IsOld() bool {
	current, exists := c.metadata().ScramCredentials().Get(c.user)
	return exists && !bytes.Equal(current.StoredKey, c.key)
}

// IsRevoked reports whether the credential has been deleted, was ended by a rotation, or is a token that has expired. A password
// that is set with Kafka's API does not revoke the old one's sessions, because Kafka's users rely on that to avoid downtime.
func (c *StoredCredential) IsRevoked() bool {
	image := c.metadata()
	if image.Offset() < 0 {
		return false // the node has no current metadata, so it cannot tell
	}
	if c.tokenID == "" {
		current, exists := image.ScramCredentials().Get(c.user)
		return !exists || (!current.Accepts(c.key) && current.Rotation() != nil)
	}
	token, exists := image.DelegationTokens().Get(c.tokenID)
	return !exists || token.ExpirationTimestamp < time.Now().UnixMilli()
}

// lookup returns an account also for an unknown name, so that a client cannot tell it from a wrong password.
func (s *scram) lookup(name string, token bool) scramAccount {
	image := s.metadata()
	account := scramAccount{user: name, salt: s.sign([]byte(s.clusterID), name)[:24], iterations: defaultIterations}
	if token {
		t, ok := image.DelegationTokens().Get(name)
		// The creation was authorized for the owner's type and name, so another type must not log in as a user.
		isOfAcceptedUser := ok && strings.HasPrefix(t.Owner, "User:") && t.Owner != "User:"+s.rejectedUser
		if isOfAcceptedUser && s.tokenSecret != "" && time.Now().UnixMilli() <= t.ExpirationTimestamp {
			account.user = strings.TrimPrefix(t.Owner, "User:")
			account.expires = time.UnixMilli(t.ExpirationTimestamp)
			account.stored = &StoredCredential{metadata: s.metadata, tokenID: t.TokenID}
			account.storedCount = 1
			s.accept(&account, base64.StdEncoding.EncodeToString(t.HMAC(s.tokenSecret)))
		}
		return account
	}
	if stored, ok := image.ScramCredentials().Get(metadata.ScramKey{User: name, Mechanism: s.id}); ok && name != s.rejectedUser {
		account.stored = &StoredCredential{metadata: s.metadata, user: metadata.ScramKey{User: stored.Name, Mechanism: s.id}}
		account.salt, account.iterations = stored.Salt, stored.Iterations
		account.accepted = append(account.accepted, stored)
		if old := stored.OldPassword(); old != nil {
			account.accepted = append(account.accepted, old)
		}
		account.storedCount = len(account.accepted)
	}
	for _, password := range s.ownPasswords {
		if name == s.ownUser && password != "" {
			s.accept(&account, password)
		}
	}
	return account
}

// accept adds a password to an account. The keys are cached, because anyone can request their slow derivation.
func (s *scram) accept(account *scramAccount, password string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := fmt.Sprint(account.salt, account.iterations, password)
	if s.derived[key] == nil {
		if s.derived == nil || len(s.derived) >= maxDerived {
			s.derived = map[string]*metadata.UserScramCredentialRecord{}
		}
		salted := s.salted(password, account.salt, account.iterations)
		s.derived[key] = s.credential(account.user, salted, account.salt, account.iterations)
	}
	account.accepted = append(account.accepted, s.derived[key])
}

// clientFirst is the first message of a SCRAM client.
type clientFirst struct {
	header, bare       string // the two parts of the message
	actAs, user, nonce string
	token              bool
}

var saslNameEscapes = strings.NewReplacer("=2C", ",", "=3D", "=")

// saslName decodes an attribute such as n=alice.
func saslName(attribute, prefix string) (string, bool) {
	name, ok := strings.CutPrefix(attribute, prefix)
	escaped := strings.Count(name, "=") == strings.Count(name, "=2C")+strings.Count(name, "=3D")
	return saslNameEscapes.Replace(name), ok && escaped && name != ""
}

// gs2Header splits the header of RFC 5801 from a message.
func gs2Header(message string) (actAs, rest string, err error) {
	fields := strings.SplitN(message, ",", 3)
	if len(fields) != 3 {
		return "", "", errors.New("the first message has no GS2 header")
	}
	if fields[0] != "n" && fields[0] != "y" {
		return "", "", errors.New("channel binding is not supported")
	}
	actAs, ok := saslName(fields[1], "a=")
	if !ok && fields[1] != "" {
		return "", "", errors.New("the authorization id is malformed")
	}
	return actAs, fields[2], nil
}

func parseClientFirst(message string) (first clientFirst, err error) {
	first.actAs, first.bare, err = gs2Header(message)
	if err != nil {
		return first, err
	}
	first.header = strings.TrimSuffix(message, first.bare)
	attributes := strings.Split(first.bare, ",")
	if len(attributes) >= 2 {
		var named, hasNonce bool
		first.user, named = saslName(attributes[0], "n=")
		first.nonce, hasNonce = strings.CutPrefix(attributes[1], "r=")
		first.token = slices.Contains(attributes[2:], "tokenauth=true")
		if named && hasNonce && first.nonce != "" {
			return first, nil
		}
	}
	return first, errors.New("the first SCRAM message is malformed")
}

// maxScramMessage is far above any real message. The first one is echoed and kept until the second arrives.
const maxScramMessage = 4 << 10

func (s *scram) begin(net.IP) step {
	return func(_ context.Context, message []byte) (outcome, error) {
		if len(message) > maxScramMessage {
			return outcome{}, errors.New("the first SCRAM message is too long")
		}
		first, err := parseClientFirst(string(message))
		if err == nil {
			err = checkActAs(first.actAs, first.user)
		}
		if err != nil {
			return outcome{}, err
		}
		account := s.lookup(first.user, first.token)
		nonce := first.nonce + rand.Text()
		challenge := fmt.Sprintf("r=%s,s=%s,i=%d", nonce, base64.StdEncoding.EncodeToString(account.salt),
			account.iterations)
		return outcome{challenge: []byte(challenge), next: func(_ context.Context, message []byte) (outcome, error) {
			// A client can wait between its messages, and would otherwise log in with a password that was replaced meanwhile.
			current := s.lookup(first.user, first.token)
			return s.verify(first, current, nonce, challenge, string(message))
		}}, nil
	}
}

// verify checks the client's final message.
func (s *scram) verify(first clientFirst, account scramAccount, nonce, challenge, final string) (outcome, error) {
	signed, encodedProof, _ := strings.Cut(final, ",p=")
	proof, err := base64.StdEncoding.DecodeString(encodedProof)
	attributes := strings.SplitN(signed, ",", 3)
	switch {
	case err != nil || len(proof) != s.new().Size() || len(attributes) < 2:
		return outcome{}, errors.New("the final SCRAM message is malformed")
	case attributes[0] != "c="+base64.StdEncoding.EncodeToString([]byte(first.header)):
		return outcome{}, errors.New("the final SCRAM message has another GS2 header than the first")
	case attributes[1] != "r="+nonce && attributes[1] != "r="+first.nonce+nonce: // old librdkafka repeats its part
		return outcome{}, errors.New("the final SCRAM message has the wrong nonce")
	}
	transcript := first.bare + "," + challenge + "," + signed
	for i, c := range account.accepted {
		clientKey := s.sign(c.StoredKey, transcript)
		subtle.XORBytes(clientKey, clientKey, proof)
		if hmac.Equal(s.digest(clientKey), c.StoredKey) {
			reply := "v=" + base64.StdEncoding.EncodeToString(s.sign(c.ServerKey, transcript))
			out := outcome{challenge: []byte(reply), user: account.user, expires: account.expires, token: first.token}
			if i < account.storedCount {
				out.stored = account.stored
				out.stored.key = c.StoredKey
			}
			return out, nil
		}
	}
	if first.token {
		return outcome{}, errors.New("the delegation token is unknown or expired, or its HMAC is wrong")
	}
	return outcome{}, wrongPassword(account.user, len(account.accepted) > 0)
}

// VerifyPassword returns the principal of a user whose SCRAM credential matches password. It serves clients that cannot
// use SCRAM itself, and takes several milliseconds of CPU time. A user whom one of the listeners rejects is rejected too.
func VerifyPassword(image *metadata.Image, user, password string, listeners ...*Server) (Identity, error) {
	rejects := func(listener *Server) bool {
		for _, enabled := range listener.mechanisms {
			if s, isSCRAM := enabled.mechanism.(*scram); isSCRAM && s.rejectedUser == user {
				return true
			}
		}
		return false
	}
	known := false
	for _, h := range scramHashes {
		stored, ok := image.ScramCredentials().Get(metadata.ScramKey{User: user, Mechanism: h.id})
		if known = known || ok; !ok {
			stored = &metadata.UserScramCredentialRecord{Iterations: defaultIterations} // takes the same time
		}
		given := h.credential(user, h.salted(password, stored.Salt, stored.Iterations), stored.Salt, stored.Iterations)
		if stored.Accepts(given.StoredKey) && !slices.ContainsFunc(listeners, rejects) {
			return Identity{Principal: userPrincipal(user)}, nil
		}
	}
	return Identity{}, wrongPassword(user, known)
}
