package authn

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/sha1"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"software.sslmate.com/src/go-pkcs12"

	"github.com/stelelog/stele/internal/base/config"
)

// A store is the content of a key store or a trust store.
type store struct {
	keys         []any
	certificates []*x509.Certificate
}

// keyPairs loads the key store. It returns none if no key store is configured.
func (l *loader) keyPairs(v config.BrokerValues) ([]tls.Certificate, error) {
	path, key := v.String(config.SSLKeystoreLocation), v.String(config.SSLKeystoreKey)
	chain, keyPassword := v.String(config.SSLKeystoreCertificateChain), v.String(config.SSLKeyPassword)
	var s store
	var err error
	origin := "ssl.keystore.location " + path
	switch {
	case key != "" || chain != "":
		origin = "ssl.keystore.key and ssl.keystore.certificate.chain"
		s, err = parsePEM(key+"\n"+chain, keyPassword, true)
	case path != "":
		file := storeOfSettings(v, config.SSLKeystoreLocation, config.SSLKeystoreType, config.SSLKeystorePassword)
		s, err = l.readStore(file, true)
	default:
		return nil, nil
	}
	var pairs []tls.Certificate
	if err == nil {
		pairs, err = s.pairs()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", origin, err)
	}
	return pairs, nil
}

// trusted loads the trust store of the settings, or else that of the JVM options. It returns none if there is neither.
func (l *loader) trusted(v config.BrokerValues) ([]*x509.Certificate, error) {
	path, inline := v.String(config.SSLTruststoreLocation), v.String(config.SSLTruststoreCertificates)
	var s store
	var err error
	origin := "ssl.truststore.location " + path
	switch {
	case inline != "":
		origin = "ssl.truststore.certificates"
		s, err = parsePEM(inline, "", false)
	case path != "":
		file := storeOfSettings(v, config.SSLTruststoreLocation, config.SSLTruststoreType, config.SSLTruststorePassword)
		s, err = l.readStore(file, false)
	case l.system[config.PropertyTrustStore] != "":
		file := l.defaultTrustStore()
		origin = "-D" + config.PropertyTrustStore + " " + file.path
		s, err = l.readStore(file, false)
	default:
		return nil, nil
	}
	if err == nil && len(s.certificates) == 0 {
		err = errors.New("it contains no certificate")
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", origin, err)
	}
	return s.certificates, nil
}

// A storeFile describes a key store or trust store in a file.
type storeFile struct {
	path, format          string
	password, keyPassword string
	// formatSetting and passwordSetting tell the user where those values come from.
	formatSetting, passwordSetting string
}

// storeOfSettings returns the key store or trust store that the settings describe.
func storeOfSettings(v config.BrokerValues, location, format, password config.BrokerText) storeFile {
	return storeFile{
		path: v.String(location), format: v.String(format),
		password: v.String(password), keyPassword: v.String(config.SSLKeyPassword),
		formatSetting: format.Name(), passwordSetting: password.Name(),
	}
}

// defaultTrustStore returns the store that Java trusts where no setting names one.
func (l *loader) defaultTrustStore() storeFile {
	return storeFile{
		path: l.system[config.PropertyTrustStore], format: l.system[config.PropertyTrustStoreType],
		password:      l.system[config.PropertyTrustStorePassword],
		formatSetting: "-D" + config.PropertyTrustStoreType, passwordSetting: "-D" + config.PropertyTrustStorePassword,
	}
}

var (
	jksMagic   = []byte{0xfe, 0xed, 0xfe, 0xed}
	jceksMagic = []byte{0xce, 0xce, 0xce, 0xce}
)

// convertToJKS is the remedy for stores that Java reads and Stele does not.
const convertToJKS = "convert it with `keytool -importkeystore -srckeystore FILE -destkeystore NEW.jks -deststoretype JKS`"

// readStore reads a store. Without withKeys, it returns only the certificates that Java would trust.
func (l *loader) readStore(f storeFile, withKeys bool) (s store, err error) {
	data, err := l.read(f.path)
	if err != nil {
		return store{}, err
	}
	switch {
	case strings.EqualFold(f.format, "PEM"):
		// Kubernetes and most certificate tools store the key in a file of its own.
		name, isCertificate := strings.CutSuffix(f.path, ".crt")
		if withKeys && isCertificate && !bytes.Contains(data, []byte("PRIVATE KEY-----")) {
			key, err := l.read(name + ".key")
			if err != nil {
				return store{}, fmt.Errorf("it has no private key: %w", err)
			}
			data = slices.Concat(key, []byte("\n"), data)
		}
		return parsePEM(string(data), f.keyPassword, withKeys)
	case pemBlock.Match(data):
		return store{}, fmt.Errorf("the file is in PEM format; set %s=PEM", f.formatSetting)
	case bytes.HasPrefix(data, jceksMagic):
		return store{}, errors.New("the JCEKS format is not supported; " + convertToJKS)
	case bytes.HasPrefix(data, jksMagic):
		s, err = parseJKS(data, f.password, cmp.Or(f.keyPassword, f.password), withKeys)
	default:
		s, err = parsePKCS12(data, f.password, withKeys)
	}
	if errors.Is(err, pkcs12.ErrIncorrectPassword) {
		err = fmt.Errorf("%s is missing or wrong, or the file is damaged", f.passwordSetting)
	}
	return s, err
}

// recoverInvalid converts a panic to an error. The key store and Kerberos libraries panic on some damaged input.
func recoverInvalid(err *error) {
	if recover() != nil {
		*err = errors.New("the data is damaged")
	}
}

// jksDigestSalt is the text that the JKS format hashes between the password and the entries.
const jksDigestSalt = "Mighty Aphrodite"

// loadJKS adds the entries of a JKS file to ks. An empty password skips the check of the file's integrity.
func loadJKS(ks keystore.KeyStore, data []byte, password string) error {
	file := bytes.NewReader(data)
	err := ks.Load(file, []byte(password))
	switch {
	case err == nil:
		return nil
	case !strings.Contains(err.Error(), "invalid digest"):
		return fmt.Errorf("the JKS file is damaged: %w", err)
	case password != "":
		return pkcs12.ErrIncorrectPassword
	}
	// Java reads certificates without the password, and many trust stores are configured that way. The library returns
	// no entry unless the digest matches, so give it a copy that has the digest of the empty password.
	entries := data[:len(data)-file.Len()-sha1.Size]
	digest := sha1.Sum(slices.Concat([]byte(jksDigestSalt), entries))
	return ks.Load(bytes.NewReader(slices.Concat(entries, digest[:])), nil)
}

func parseJKS(data []byte, password, keyPassword string, withKeys bool) (s store, err error) {
	defer recoverInvalid(&err)
	ks := keystore.New(keystore.WithOrderedAliases())
	if err := loadJKS(ks, data, password); err != nil {
		return store{}, err
	}
	for _, alias := range ks.Aliases() {
		chain, _ := ks.GetPrivateKeyEntryCertificateChain(alias) // fails for the other kind of entry
		if entry, err := ks.GetTrustedCertificateEntry(alias); err == nil {
			chain = []keystore.Certificate{entry.Certificate}
		} else if !withKeys {
			chain = chain[:min(1, len(chain))] // Java trusts only the first certificate of a key entry
		}
		for _, c := range chain {
			if err := s.addCertificate(c.Content); err != nil {
				return store{}, fmt.Errorf("entry %s: %w", alias, err)
			}
		}
		if !withKeys || !ks.IsPrivateKeyEntry(alias) {
			continue
		}
		entry, err := ks.GetPrivateKeyEntry(alias, []byte(keyPassword))
		if err != nil {
			return store{}, fmt.Errorf("entry %s: %w", alias, errKeyPassword)
		}
		key, err := parsePrivateKey(entry.PrivateKey)
		if err != nil {
			return store{}, fmt.Errorf("entry %s: %w", alias, err)
		}
		s.keys = append(s.keys, key)
	}
	return s, nil
}

func parsePKCS12(data []byte, password string, withKeys bool) (s store, err error) {
	defer recoverInvalid(&err)
	if data, err = withDefiniteLengths(data, password); err != nil {
		return store{}, err
	}
	if !withKeys {
		s.certificates, err = pkcs12.DecodeTrustStore(data, password)
		if err == nil {
			return s, nil
		}
		// As in Java, a file without a password, such as cacerts, can be read with any.
		if certificates, err := pkcs12.DecodeTrustStore(data, ""); err == nil {
			return store{certificates: certificates}, nil
		}
	}
	// One file may serve as both key store and trust store.
	key, first, others, chainErr := pkcs12.DecodeChain(data, password)
	if err = cmp.Or(err, chainErr); chainErr == nil {
		if !withKeys {
			others = trustedEntries(data, password, first, others)
		}
		return store{[]any{key}, append([]*x509.Certificate{first}, others...)}, nil
	}
	if strings.Contains(chainErr.Error(), "exactly one key bag") {
		return parseSeveralKeys(data, password, withKeys)
	}
	switch {
	case errors.Is(err, pkcs12.ErrIncorrectPassword):
		return store{}, err
	case isNegativeSerial(err) || isNegativeSerial(chainErr):
		// The library parses the certificates itself, so parseCertificate cannot help.
		return store{}, fmt.Errorf("a certificate has a negative serial number; %s, or %s", allowNegativeSerials,
			convertToJKS)
	}
	return store{}, fmt.Errorf("it is not a usable JKS or PKCS12 file: %w; if Java can read it, %s", err, convertToJKS)
}

// parseSeveralKeys reads a PKCS12 file with more than one private key.
func parseSeveralKeys(data []byte, password string, withKeys bool) (s store, err error) {
	blocks, err := pkcs12.ToPEM(data, password) //nolint:staticcheck // no other function returns several keys
	if err != nil {
		return store{}, errors.New("a PKCS12 file with several private keys can hold only RSA and EC key entries; " +
			convertToJKS)
	}
	for _, block := range blocks {
		var key any
		if block.Type == "CERTIFICATE" {
			err = s.addCertificate(block.Bytes)
		} else if key, err = x509.ParsePKCS1PrivateKey(block.Bytes); err != nil { // the type does not name the format
			key, err = x509.ParseECPrivateKey(block.Bytes)
		}
		if err != nil {
			return store{}, err
		}
		if key != nil {
			s.keys = append(s.keys, key)
		}
	}
	if withKeys {
		return s, nil
	}
	pairs, err := s.pairs()
	s = store{}
	for _, pair := range pairs { // Java trusts only the first certificate of a key entry
		s.certificates = append(s.certificates, pair.Leaf)
	}
	return s, err
}

// trustedEntries removes the issuers of leaf from the other certificates of a PKCS12 key store: Java trusts a CA only if
// it is an entry of its own. The library does not report which are, but keytool writes them last.
func trustedEntries(data []byte, password string, leaf *x509.Certificate, others []*x509.Certificate) []*x509.Certificate {
	const javaTrustAttribute = "2.16.840.1.113894.746875.1.1"
	_, err := pkcs12.ToPEM(data, password) //nolint:staticcheck // only its error is used, which names the attribute
	if err == nil || !strings.Contains(err.Error(), javaTrustAttribute) {
		return nil
	}
	for c := leaf; len(others) > 1 && !sameName(c.RawIssuer, c.RawSubject) &&
		sameName(c.RawIssuer, others[0].RawSubject); {
		c, others = others[0], others[1:]
	}
	return others
}

// pemBlock also matches blocks without line breaks, as they result from continued lines in a properties file.
var pemBlock = regexp.MustCompile(`(?s)-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END [A-Z0-9 ]+-----`)

var errKeyPassword = errors.New("the private key is encrypted, and ssl.key.password is missing or wrong")

func parsePEM(text, password string, withKeys bool) (s store, err error) {
	defer recoverInvalid(&err)
	for _, block := range pemBlock.FindAllStringSubmatch(text, -1) {
		kind, isKey := block[1], strings.HasSuffix(block[1], "PRIVATE KEY")
		if kind != "CERTIFICATE" && (!isKey || !withKeys) {
			continue
		}
		if strings.Contains(block[2], "Proc-Type:") {
			return store{}, errors.New("the key has OpenSSL's legacy encryption; convert it with `openssl pkcs8 -topk8`")
		}
		der, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(block[2]), ""))
		if err != nil {
			return store{}, fmt.Errorf("a %s block is not valid base64", kind)
		}
		var key any
		switch kind {
		case "CERTIFICATE":
			err = s.addCertificate(der)
		case "ENCRYPTED PRIVATE KEY":
			key, err = decryptKey(der, password)
		case "RSA PRIVATE KEY":
			key, err = x509.ParsePKCS1PrivateKey(der)
		case "EC PRIVATE KEY":
			key, err = x509.ParseECPrivateKey(der)
		default:
			key, err = parsePrivateKey(der)
		}
		if err != nil {
			return store{}, err
		}
		if isKey {
			s.keys = append(s.keys, key)
		}
	}
	if strings.Count(text, "-----BEGIN ") != strings.Count(text, "-----END ") {
		return store{}, errors.New("a PEM block is incomplete")
	}
	return s, nil
}

// parsePrivateKey parses an unencrypted PKCS #8 key.
func parsePrivateKey(der []byte) (any, error) {
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, fmt.Errorf("%w; %s", err, supportedKeys)
	}
	return key, nil
}

func (s *store) addCertificate(der []byte) error {
	c, err := parseCertificate(der)
	if err == nil {
		s.certificates = append(s.certificates, c)
	}
	return err
}

// pairs combines each key with its certificate and that certificate's issuers, whatever their order in the store.
func (s store) pairs() (pairs []tls.Certificate, err error) {
	if len(s.keys) == 0 {
		return nil, errors.New("it contains no private key")
	}
	for _, key := range s.keys {
		signer, ok := key.(crypto.Signer)
		if !ok {
			return nil, fmt.Errorf("a key of type %T cannot be used for TLS; %s", key, supportedKeys)
		}
		public := signer.Public().(interface{ Equal(crypto.PublicKey) bool })
		at := slices.IndexFunc(s.certificates, func(c *x509.Certificate) bool { return public.Equal(c.PublicKey) })
		if at < 0 {
			return nil, errors.New("no certificate matches the private key")
		}
		pair := tls.Certificate{PrivateKey: key, Leaf: s.certificates[at]}
		for unused := slices.Clone(s.certificates); at >= 0; {
			c := unused[at]
			pair.Certificate = append(pair.Certificate, c.Raw)
			unused = slices.DeleteFunc(unused, c.Equal)
			at = slices.IndexFunc(unused, func(issuer *x509.Certificate) bool {
				return sameName(issuer.RawSubject, c.RawIssuer) && c.CheckSignatureFrom(issuer) == nil
			})
		}
		pairs = append(pairs, pair)
	}
	return pairs, nil
}
