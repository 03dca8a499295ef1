package authn

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/metadata"
)

// maxIterations is Kafka's limit for the iteration count of a SCRAM credential.
const maxIterations = 16384

var (
	credentialSyntax = regexp.MustCompile(`^\s*(SCRAM-SHA-256|SCRAM-SHA-512)=\[(.*)\]\s*$`)
	credentialField  = regexp.MustCompile(`^\s*(name|password|salt|saltedpassword|iterations)=("[^"]*"|[^,]*)(?:,|$)`)
	// A semicolon separates credentials only between their brackets, because a password may contain one too.
	credentialSeparator = regexp.MustCompile(`\]\s*;\s*SCRAM-`)
)

// ParseScramCredentials parses a list of the credentials of [ParseScramCredential], separated by semicolons. The list may be
// empty. Errors do not quote the text.
func ParseScramCredentials(list string) (credentials []metadata.Record, err error) {
	onePerLine := credentialSeparator.ReplaceAllString(strings.TrimSpace(list), "]\nSCRAM-")
	for text := range strings.Lines(onePerLine) {
		// With a wrong separator, the second user's password could become that of the first user.
		if strings.Count(text, "SCRAM-SHA-") > 1 {
			return nil, errors.New("separate the users with semicolons")
		}
		credential, err := ParseScramCredential(text)
		if err != nil {
			return nil, fmt.Errorf("user %d: %w", len(credentials)+1, err)
		}
		credentials = append(credentials, credential)
	}
	return credentials, nil
}

// ParseScramCredential parses the argument of kafka-storage.sh --add-scram (KIP-900), such as
// SCRAM-SHA-256=[name=alice,password=secret]. Further fields are iterations, and salt and saltedpassword in base64.
// Errors do not quote the text.
func ParseScramCredential(text string) (*metadata.UserScramCredentialRecord, error) {
	parts := credentialSyntax.FindStringSubmatch(text)
	if parts == nil {
		return nil, errors.New("expected SCRAM-SHA-256=[name=USER,password=PASSWORD], or the same with SCRAM-SHA-512")
	}
	h, fields := scramHashes[parts[1]], map[string]string{}
	for rest := parts[2]; rest != ""; {
		field := credentialField.FindStringSubmatch(rest)
		if field == nil {
			return nil, errors.New("the fields are name, password, iterations, salt and saltedpassword; " +
				"put a value that contains a comma in double quotes")
		}
		value := field[2]
		if len(value) >= 2 && strings.HasPrefix(value, `"`) && strings.HasSuffix(value, `"`) {
			value = value[1 : len(value)-1]
		}
		fields[field[1]], rest = value, rest[len(field[0]):]
	}
	iterations := defaultIterations
	if text, given := fields["iterations"]; given {
		if iterations, _ = strconv.Atoi(text); iterations < defaultIterations || iterations > maxIterations {
			return nil, fmt.Errorf("iterations must be between %d and %d", defaultIterations, maxIterations)
		}
	}
	salt, saltErr := base64.StdEncoding.DecodeString(fields["salt"])
	salted, saltedErr := base64.StdEncoding.DecodeString(fields["saltedpassword"])
	switch {
	case fields["name"] == "":
		return nil, errors.New("name is missing")
	case saltErr != nil || saltedErr != nil:
		return nil, errors.New("salt and saltedpassword must be in base64")
	case len(salted) > 0 && (len(salt) == 0 || len(salted) != h.new().Size()):
		return nil, fmt.Errorf("saltedpassword must have %d bytes and requires salt", h.new().Size())
	case len(salted) == 0 && fields["password"] == "":
		return nil, errors.New("password is missing")
	}
	if len(salt) == 0 {
		salt = make([]byte, 24)
		_, _ = rand.Read(salt) // crypto/rand never fails
	}
	if len(salted) == 0 {
		salted = h.salted(fields["password"], salt, int32(iterations))
	}
	return h.credential(fields["name"], salted, salt, int32(iterations)), nil
}

// StoredKey returns the StoredKey of RFC 5802 for a mechanism with its code of KIP-554, or nil for an unknown code.
func StoredKey(mechanism int8, password string, salt []byte, iterations int32) []byte {
	for _, h := range scramHashes {
		if h.id == mechanism {
			return h.credential("", h.salted(password, salt, iterations), salt, iterations).StoredKey
		}
	}
	return nil
}

// SaltPassword returns the SaltedPassword of RFC 5802 for a mechanism with its code of KIP-554, or nil for an unknown code.
func SaltPassword(mechanism int8, password string, salt []byte, iterations int32) []byte {
	for _, h := range scramHashes {
		if h.id == mechanism {
			return h.salted(password, salt, iterations)
		}
	}
	return nil
}
