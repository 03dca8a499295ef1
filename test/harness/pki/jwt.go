package pki

import (
	"encoding/json"

	"github.com/MicahParks/jwkset"
	"github.com/golang-jwt/jwt/v5"
)

// Token returns a JSON web token signed by id. The key ID is the common name of id.
func (id *Identity) Token(claims map[string]any) string {
	token := jwt.NewWithClaims(jwt.SigningMethodES256, jwt.MapClaims(claims))
	token.Header["kid"] = id.Certificate.Subject.CommonName
	return must(token.SignedString(id.Key))
}

// JWKS returns the key set that verifies the tokens of the signers.
func JWKS(signers ...*Identity) []byte {
	var set jwkset.JWKSMarshal
	for _, id := range signers {
		options := jwkset.JWKOptions{Metadata: jwkset.JWKMetadataOptions{KID: id.Certificate.Subject.CommonName}}
		set.Keys = append(set.Keys, must(jwkset.NewJWKFromKey(id.Key.Public(), options)).Marshal())
	}
	return must(json.Marshal(set))
}
