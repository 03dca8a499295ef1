package authn

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

func TestATokenIsValidBetweenTheFractionalTimesInItsClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now() // a whole second
		seconds := float64(start.Unix())
		claims := jwt.MapClaims{"sub": "alice", "nbf": seconds + 0.25, "exp": seconds + 0.75}
		token, err := jwt.NewWithClaims(jwt.SigningMethodNone, claims).SignedString(jwt.UnsafeAllowNoneSignatureType)
		if err != nil {
			t.Fatal(err)
		}
		mechanism, err := unsignedOAuth(loginModule{})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := mechanism.validate(t.Context(), token); err == nil {
			t.Error("the token is accepted 250 ms before its nbf")
		}
		<-time.After(500 * time.Millisecond) // virtual time
		out, err := mechanism.validate(t.Context(), token)
		if want := start.Add(750 * time.Millisecond); err != nil || !out.expires.Equal(want) {
			t.Errorf("250 ms before its exp, the token gives a session until %v and error %v; want %v", out.expires, err, want)
		}
		<-time.After(250 * time.Millisecond) // virtual time
		if _, err := mechanism.validate(t.Context(), token); err == nil {
			t.Error("the token is accepted at its exp")
		}
	})
}
