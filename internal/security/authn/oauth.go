package authn

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/saturate"
)

// signatureAlgorithms excludes HMAC, which would let a public key serve as the secret.
var signatureAlgorithms = []string{
	"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA",
}

// oauth is the server side of OAUTHBEARER (RFC 7628) with JSON web tokens (KIP-255, KIP-768).
type oauth struct {
	parser    *jwt.Parser
	keys      *keySet // nil if tokens are unsigned
	userClaim string
	skew      time.Duration

	scopeClaim    string // these two apply only to unsigned tokens
	requiredScope []string
}

// mentionsUnsecured reports whether a login module has options of Kafka's handlers for unsigned tokens.
func mentionsUnsecured(m loginModule) bool {
	for option := range m.options {
		if strings.HasPrefix(option, "unsecuredLogin") || strings.HasPrefix(option, "unsecuredValidator") {
			return true
		}
	}
	return false
}

// oauth builds the mechanism. Kafka accepts unsigned tokens unless a handler class is set; here they must be requested.
// previous is the key set of the configuration in use, or nil.
func (l *loader) oauth(v config.BrokerValues, m loginModule, previous *keySet) (*oauth, error) {
	handler, url := v.String(config.SASLServerCallbackHandlerClass), v.String(config.SASLOAuthBearerJWKSEndpointURL)
	switch {
	case handler == config.UnsecuredValidatorHandler && url != "":
		return nil, errors.New("sasl.server.callback.handler.class accepts unsigned tokens, although " +
			"sasl.oauthbearer.jwks.endpoint.url is set; remove one of them")
	case handler == config.UnsecuredValidatorHandler, handler == "" && url == "" && mentionsUnsecured(m):
		l.warnings = append(l.warnings, "OAUTHBEARER accepts unsigned tokens, so any client can choose its principal")
		return unsignedOAuth(m)
	case url == "":
		return nil, errors.New("set sasl.oauthbearer.jwks.endpoint.url; to accept unsigned tokens in a test, set " +
			"sasl.server.callback.handler.class=" + config.UnsecuredValidatorHandler)
	}
	o := &oauth{
		userClaim: v.String(config.SASLOAuthBearerSubClaimName), skew: v.Duration(config.SASLOAuthBearerClockSkewSeconds),
	}
	options := []jwt.ParserOption{
		jwt.WithValidMethods(signatureAlgorithms), jwt.WithExpirationRequired(), jwt.WithLeeway(o.skew),
	}
	if issuer := v.String(config.SASLOAuthBearerExpectedIssuer); issuer != "" {
		options = append(options, jwt.WithIssuer(issuer))
	} else if !v.Bool(config.SASLOAuthBearerAllowUnverifiedIssuer) {
		return nil, errors.New("set sasl.oauthbearer.expected.issuer, or sasl.oauthbearer.allow.unverified.issuer=true")
	}
	if audiences := v.List(config.SASLOAuthBearerExpectedAudience); len(audiences) > 0 {
		options = append(options, jwt.WithAudience(audiences...))
	} else if !v.Bool(config.SASLOAuthBearerAllowUnverifiedAudience) {
		return nil, errors.New("set sasl.oauthbearer.expected.audience, or " +
			"sasl.oauthbearer.allow.unverified.audience=true")
	}
	o.parser = jwt.NewParser(options...)
	var err error
	o.keys, err = l.keySet(v, m, previous)
	return o, err
}

func unsignedOAuth(m loginModule) (*oauth, error) {
	skew, err := strconv.ParseUint(cmp.Or(m.options["unsecuredValidatorAllowableClockSkewMs"], "0"), 10, 31)
	if err != nil {
		return nil, errors.New("the JAAS option unsecuredValidatorAllowableClockSkewMs must be a number of at least 0")
	}
	o := &oauth{
		userClaim:     cmp.Or(m.options["unsecuredValidatorPrincipalClaimName"], "sub"),
		scopeClaim:    cmp.Or(m.options["unsecuredValidatorScopeClaimName"], "scope"),
		requiredScope: strings.Fields(m.options["unsecuredValidatorRequiredScope"]),
		skew:          saturate.Millis(int64(skew)),
	}
	o.parser = jwt.NewParser(jwt.WithValidMethods([]string{"none"}), jwt.WithExpirationRequired(), jwt.WithLeeway(o.skew))
	return o, nil
}

// parseBearerMessage returns the authorization id and the token. It ignores extensions (KIP-342), which only Java
// plug-ins use.
func parseBearerMessage(message string) (actAs, token string, err error) {
	actAs, rest, err := gs2Header(message)
	if err != nil {
		return "", "", err
	}
	if strings.HasPrefix(rest, "\x01") && strings.HasSuffix(rest, "\x01\x01") {
		for pair := range strings.SplitSeq(rest, "\x01") {
			value, isAuth := strings.CutPrefix(pair, "auth=")
			if scheme, token, _ := strings.Cut(value, " "); isAuth && strings.EqualFold(scheme, "bearer") {
				return actAs, strings.TrimSpace(token), nil
			}
		}
	}
	return "", "", errors.New("the OAUTHBEARER message has no bearer token")
}

var errScope = errors.New("the token lacks a scope of unsecuredValidatorRequiredScope")

func (o *oauth) begin(net.IP) step {
	return func(ctx context.Context, message []byte) (outcome, error) {
		actAs, token, err := parseBearerMessage(string(message))
		if err != nil {
			return outcome{}, err
		}
		out, err := o.validate(ctx, token)
		if err == nil {
			return out, checkActAs(actAs, out.user)
		}
		// The client must acknowledge the error before the exchange fails (RFC 7628, section 3.2.3).
		status := map[string]string{"status": "invalid_token"}
		if errors.Is(err, errScope) {
			status = map[string]string{"status": "insufficient_scope", "scope": strings.Join(o.requiredScope, " ")}
		}
		challenge, _ := json.Marshal(status) // strings cannot fail
		failure := &Failure{Message: string(challenge), Cause: err}
		return outcome{challenge: challenge, next: func(context.Context, []byte) (outcome, error) {
			return outcome{}, failure
		}}, nil
	}
}

// preciseClaims keeps the fraction of a second in the claims exp and nbf (RFC 7519, section 2). Package jwt drops it,
// unless a global variable is changed, which would affect the tokens of a program that embeds Stele.
type preciseClaims struct{ jwt.MapClaims }

// UnmarshalJSON implements json.Unmarshaler.
func (c *preciseClaims) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &c.MapClaims) }

// GetExpirationTime implements jwt.Claims.
func (c *preciseClaims) GetExpirationTime() (*jwt.NumericDate, error) {
	date, err := c.MapClaims.GetExpirationTime()
	return c.withFraction(date, "exp"), err
}

// GetNotBefore implements jwt.Claims.
func (c *preciseClaims) GetNotBefore() (*jwt.NumericDate, error) {
	date, err := c.MapClaims.GetNotBefore()
	return c.withFraction(date, "nbf"), err
}

// withFraction adds the fraction of a claim to its date in whole seconds, which is nil if the claim is absent.
func (c *preciseClaims) withFraction(date *jwt.NumericDate, claim string) *jwt.NumericDate {
	seconds, isNumber := c.MapClaims[claim].(float64)
	if date == nil || !isNumber {
		return date
	}
	_, fraction := math.Modf(seconds)
	return &jwt.NumericDate{Time: date.Add(time.Duration(fraction * float64(time.Second)).Round(time.Millisecond))}
}

// maxToken limits a token in bytes, because its claims are decoded before its signature is verified.
const maxToken = 64 << 10

func (o *oauth) validate(ctx context.Context, token string) (outcome, error) {
	if len(token) > maxToken {
		return outcome{}, fmt.Errorf("the token is longer than %d bytes", maxToken)
	}
	claims := &preciseClaims{}
	if _, err := o.parser.ParseWithClaims(token, claims, func(t *jwt.Token) (any, error) {
		if o.keys == nil {
			return jwt.UnsafeAllowNoneSignatureType, nil
		}
		return o.keys.find(ctx, t)
	}); err != nil {
		return outcome{}, err
	}
	user, _ := claims.MapClaims[o.userClaim].(string)
	if user = strings.TrimSpace(user); user == "" {
		return outcome{}, fmt.Errorf("the token has no user name in the claim %s", o.userClaim)
	}
	granted := strings.Fields(strings.Trim(fmt.Sprint(claims.MapClaims[o.scopeClaim]), "[]")) // a string or a list
	for _, scope := range o.requiredScope {
		if !slices.Contains(granted, scope) {
			return outcome{}, errScope
		}
	}
	expiry, _ := claims.GetExpirationTime() // the parser requires it
	out := outcome{user: user, expires: expiry.Time}
	if !out.expires.After(time.Now()) {
		out.expires = out.expires.Add(o.skew)
	}
	return out, nil
}
