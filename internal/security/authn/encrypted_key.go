package authn

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"

	"github.com/youmark/pkcs8"
	"software.sslmate.com/src/go-pkcs12"
)

var (
	oidPBKDF2      = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 5, 12}
	oidPBES2       = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 5, 13}
	oidPBMAC1      = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 5, 14}
	oidData        = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 7, 1}
	oidShroudedKey = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 12, 10, 1, 2}
	oidHMACSHA256  = asn1.ObjectIdentifier{1, 2, 840, 113549, 2, 9}
)

// decryptKey decrypts a PKCS #8 key. OpenSSL encrypts with PBES2 by default; Kafka's users have PBE-SHA1-3DES, the
// scheme that Java reads.
func decryptKey(encrypted []byte, password string) (any, error) {
	var info struct {
		Algorithm pkix.AlgorithmIdentifier
		Data      []byte
	}
	if _, err := asn1.Unmarshal(encrypted, &info); err != nil {
		return nil, errors.New("the encrypted private key is damaged")
	}
	if password == "" {
		return nil, errKeyPassword
	}
	if info.Algorithm.Algorithm.Equal(oidPBES2) {
		key, err := pkcs8.ParsePKCS8PrivateKey(encrypted, []byte(password))
		if err != nil {
			return nil, fmt.Errorf("%w (%w)", errKeyPassword, err)
		}
		return key, nil
	}
	// The PKCS #12 library has the older schemes, but applies them only to the keys in a PKCS #12 file.
	file, err := wrapInPKCS12(encrypted, password)
	if err != nil {
		return nil, err
	}
	blocks, err := pkcs12.ToPEM(file, password) //nolint:staticcheck // the other decoders require a certificate
	if _, unknown := errors.AsType[pkcs12.NotImplementedError](err); unknown {
		return nil, fmt.Errorf("the key is encrypted with the unsupported scheme %v; convert it with "+
			"`openssl pkcs8 -topk8`", info.Algorithm.Algorithm)
	} else if err != nil {
		return nil, errKeyPassword
	}
	if key, err := x509.ParsePKCS1PrivateKey(blocks[0].Bytes); err == nil {
		return key, nil
	}
	return x509.ParseECPrivateKey(blocks[0].Bytes)
}

// wrapInPKCS12 returns a PKCS #12 file that holds one encrypted key.
func wrapInPKCS12(encryptedKey []byte, password string) ([]byte, error) {
	keys, certificates := sequence(typed(oidShroudedKey, encryptedKey)), sequence()
	return newPKCS12(sequence(typed(oidData, value(keys)), typed(oidData, value(certificates))), password)
}
