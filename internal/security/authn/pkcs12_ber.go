package authn

import (
	"bytes"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/asn1"
	"errors"
	"slices"

	"golang.org/x/crypto/cryptobyte"
	der "golang.org/x/crypto/cryptobyte/asn1"
	"software.sslmate.com/src/go-pkcs12"
)

// PKCS #12 files (RFC 7292) may use BER, in which an element can have an indefinite length and a string can come in
// pieces. BouncyCastle and NSS write such files, and Java reads them. The PKCS #12 library reads only DER, so this file
// converts the encoding. All decryption, and the check of the password, remain the library's.

// explicitTag is [0], which wraps the content of a ContentInfo.
var explicitTag = der.Tag(0).ContextSpecific().Constructed()

// withDefiniteLengths returns an equivalent file in DER. It returns the file itself if that is in DER already, or is no
// PKCS #12 file at all. The error is pkcs12.ErrIncorrectPassword if the MAC does not match.
func withDefiniteLengths(file []byte, password string) ([]byte, error) {
	// PFX ::= SEQUENCE { version, ContentInfo { type, [0] { OCTET STRING safes } }, MacData }
	pfx, ok := parseBER(file)
	content := pfx.at(1, 1, 0)
	if !ok || content == nil {
		return file, nil
	}
	safes, ok := safesInDER(content.bytes)
	outerInDER := pfx.encode()
	if !ok || bytes.Equal(safes, content.bytes) {
		return outerInDER, nil
	}
	if hasMAC := pfx.at(2) != nil; !hasMAC {
		content.bytes = safes
		return pfx.encode(), nil
	}
	// The MAC covers the safes as they were written, so the converted ones need a new one.
	if !macMatches(outerInDER, password) {
		return nil, pkcs12.ErrIncorrectPassword
	}
	return newPKCS12(safes, password)
}

// macMatches lets the library verify the MAC of a file whose safes it cannot parse. It does that first, and fails
// afterwards. Only if another password is reported as wrong has it reached the verification at all.
func macMatches(file []byte, password string) bool {
	isWrong := func(password string) bool {
		_, err := pkcs12.DecodeTrustStore(file, password)
		return errors.Is(err, pkcs12.ErrIncorrectPassword)
	}
	return !isWrong(password) && isWrong(password+"-")
}

// safesInDER converts an AuthenticatedSafe, which is a sequence of ContentInfo.
func safesInDER(encoded []byte) (_ []byte, ok bool) {
	safes, ok := parseBER(encoded)
	if !ok {
		return nil, false
	}
	// BouncyCastle writes a safe for keys even if there are none, and the library then does not see a trust store.
	safes.children = slices.DeleteFunc(safes.children, func(safe *berElement) bool {
		plain := safe.at(1, 0)
		return plain != nil && bytes.Equal(plain.bytes, sequence())
	})
	for _, safe := range safes.children {
		// An unencrypted safe is a string that holds further BER.
		if plain := safe.at(1, 0); plain != nil && plain.tag == der.OCTET_STRING {
			bags, ok := parseBER(plain.bytes)
			if !ok {
				return nil, false
			}
			plain.bytes = bags.encode()
		}
		// EncryptedData ::= SEQUENCE { version, SEQUENCE { type, algorithm, [0] IMPLICIT OCTET STRING } }. The implicit tag
		// hides from parseBER that this is a string.
		if encrypted := safe.at(1, 0, 1, 2); encrypted != nil {
			encrypted.joinPieces()
		}
	}
	return safes.encode(), true
}

// A berElement has children if its tag is constructed, and bytes otherwise.
type berElement struct {
	tag      der.Tag
	bytes    []byte
	children []*berElement
}

const (
	constructedBit   = 0x20
	indefiniteLength = 0x80
	// maxBERDepth bounds the recursion. A PKCS #12 file needs about ten levels.
	maxBERDepth = 32
)

// parseBER parses one element that fills the input.
func parseBER(encoded []byte) (_ *berElement, ok bool) {
	input := cryptobyte.String(encoded)
	e, ok := readBER(&input, 0)
	return e, ok && input.Empty()
}

// readEnd reports whether a constructed element has no more children. If it is indefinite, that is marked by two zero
// bytes, which readEnd consumes.
func readEnd(content *cryptobyte.String, indefinite bool) bool {
	if !indefinite {
		return content.Empty()
	}
	endMarker := []byte{0, 0}
	if !bytes.HasPrefix(*content, endMarker) {
		return false
	}
	return content.Skip(len(endMarker))
}

func readBER(input *cryptobyte.String, depth int) (_ *berElement, ok bool) {
	var tag, first uint8
	if depth > maxBERDepth || !input.ReadUint8(&tag) || !input.ReadUint8(&first) {
		return nil, false
	}
	e, constructed := &berElement{tag: der.Tag(tag)}, tag&constructedBit != 0
	const longTag = 0x1f // continues in further bytes; PKCS #12 has none
	if tag&longTag == longTag {
		return nil, false
	}
	// An indefinite element states no length, so its children are read from the input itself.
	indefinite := first == indefiniteLength
	content := input
	if !indefinite {
		content = new(cryptobyte.String)
		if !readDefinite(input, first, content) {
			return nil, false
		}
	}
	if !constructed {
		e.bytes = *content
		return e, !indefinite // raw bytes can contain the end marker, so BER requires a length for them
	}
	for !readEnd(content, indefinite) {
		child, ok := readBER(content, depth+1)
		if !ok {
			return nil, false
		}
		e.children = append(e.children, child)
	}
	if e.tag == der.OCTET_STRING.Constructed() {
		e.joinPieces()
	}
	return e, true
}

// readDefinite reads the content of an element. first is its length, or from 0x81 on the size of the length that follows.
func readDefinite(input *cryptobyte.String, first uint8, content *cryptobyte.String) bool {
	length := int(first)
	if first > indefiniteLength {
		var digits []byte
		if size := length - indefiniteLength; size > 4 || !input.ReadBytes(&digits, size) {
			return false
		}
		length = 0
		for _, digit := range digits {
			length = length<<8 | int(digit)
		}
	}
	return input.ReadBytes((*[]byte)(content), length)
}

// joinPieces turns a string that is made of pieces into a primitive one.
func (e *berElement) joinPieces() {
	for _, piece := range e.children {
		e.bytes = append(e.bytes, piece.bytes...)
	}
	e.tag, e.children = e.tag&^constructedBit, nil
}

// at returns the descendant with the given index at each level, or nil.
func (e *berElement) at(path ...int) *berElement {
	for _, index := range path {
		if e == nil || index >= len(e.children) {
			return nil
		}
		e = e.children[index]
	}
	return e
}

// encode returns e with definite lengths.
func (e *berElement) encode() []byte {
	parts := [][]byte{e.bytes}
	for _, child := range e.children {
		parts = append(parts, child.encode())
	}
	return element(e.tag, parts...)
}

func element(tag der.Tag, parts ...[]byte) []byte {
	var b cryptobyte.Builder
	b.AddASN1(tag, func(b *cryptobyte.Builder) { b.AddBytes(slices.Concat(parts...)) })
	return b.BytesOrPanic()
}

func value(v any) []byte {
	encoded, _ := asn1.Marshal(v) // numbers, identifiers and bytes cannot fail
	return encoded
}

func sequence(parts ...[]byte) []byte { return element(der.SEQUENCE, parts...) }

func typed(kind asn1.ObjectIdentifier, content []byte) []byte {
	return sequence(value(kind), element(explicitTag, content))
}

// newPKCS12 returns a PKCS #12 file with the given AuthenticatedSafe and the MAC of RFC 9579. The file never leaves
// memory, so its MAC has no salt and one iteration.
func newPKCS12(safes []byte, password string) ([]byte, error) {
	macKey, err := pbkdf2.Key(sha256.New, password, nil, 1, sha256.Size)
	if err != nil {
		return nil, err
	}
	mac := hmac.New(sha256.New, macKey)
	mac.Write(safes)
	noSalt, hash := value([]byte{}), sequence(value(oidHMACSHA256))
	derivation := sequence(value(oidPBKDF2), sequence(noSalt, value(1), value(sha256.Size), hash))
	digest := sequence(sequence(value(oidPBMAC1), sequence(derivation, hash)), value(mac.Sum(nil)))
	return sequence(value(3), typed(oidData, value(safes)), sequence(digest, noSalt)), nil
}
