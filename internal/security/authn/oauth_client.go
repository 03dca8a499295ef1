package authn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/sasl"
	bearer "github.com/twmb/franz-go/pkg/sasl/oauth"
	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"

	"github.com/stelelog/stele/internal/base/config"
)

// A tokenSource returns a bearer token for a new SASL session.
type tokenSource func(context.Context) (string, error)

func (l *loader) oauthLogin(v config.BrokerValues, m loginModule) (sasl.Mechanism, error) {
	source, err := l.tokenSource(v, m)
	if err != nil {
		return nil, err
	}
	extensions := map[string]string{}
	for option, value := range m.options {
		for _, prefix := range []string{"extension_", "unsecuredLoginExtension_"} {
			if name, ok := strings.CutPrefix(option, prefix); ok {
				extensions[name] = value
			}
		}
	}
	return bearer.Oauth(func(ctx context.Context) (bearer.Auth, error) {
		token, err := source(ctx)
		return bearer.Auth{Token: token, Extensions: extensions}, err
	}), nil
}

func (l *loader) tokenSource(v config.BrokerValues, m loginModule) (tokenSource, error) {
	setting := config.SASLOAuthBearerTokenEndpointURL
	handler := v.String(config.SASLLoginCallbackHandlerClass)
	if handler == config.UnsecuredLoginHandler || (handler == "" && v.String(setting) == "" && mentionsUnsecured(m)) {
		return unsignedTokens(m)
	}
	u, file, err := l.endpointURL(v, setting)
	if err != nil {
		return nil, err
	}
	if file != "" && l.env.FilesAreCopies {
		return nil, fmt.Errorf("%s names a token file, and a copy of it would expire; use the https URL of the "+
			"token endpoint with a client id and secret instead", setting)
	}
	if read := l.env.ReadFile; file != "" {
		return func(context.Context) (string, error) {
			token, err := read(file) // each time, because another process renews it
			return strings.TrimSpace(string(token)), err
		}, nil
	}
	credentials := clientcredentials.Config{
		TokenURL:     u.String(),
		ClientID:     cmp.Or(v.String(config.SASLOAuthBearerClientCredentialsClientID), m.options["clientId"]),
		ClientSecret: cmp.Or(v.String(config.SASLOAuthBearerClientCredentialsClientSecret), m.options["clientSecret"]),
		Scopes:       strings.Fields(cmp.Or(v.String(config.SASLOAuthBearerScope), m.options["scope"])),
	}
	if credentials.ClientID == "" || credentials.ClientSecret == "" {
		return nil, errors.New("set sasl.oauthbearer.client.credentials.client.id and .client.secret, or the JAAS " +
			"options clientId and clientSecret")
	}
	client, err := l.oauthClient(v, m)
	if err != nil {
		return nil, err
	}
	sender := *client
	if !v.Bool(config.SASLOAuthBearerHeaderUrlencode) {
		sender.Transport = unencodedBasicAuth{client.Transport, credentials.ClientID, credentials.ClientSecret}
	}
	return cachedTokens(func(ctx context.Context) (*oauth2.Token, error) {
		defer client.CloseIdleConnections() // also ends a dial that has outlived the request
		token, err := credentials.Token(context.WithValue(ctx, oauth2.HTTPClient, &sender))
		if rejected, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
			// The library's message has the whole response, which may echo the credentials.
			err = fmt.Errorf("HTTP status %s %s", rejected.Response.Status, rejected.ErrorCode)
		}
		if failure, ok := errors.AsType[*url.Error](err); ok {
			err = failure.Err // without the URL, whose query may have a secret
		}
		if err != nil {
			return nil, fmt.Errorf("cannot obtain a token from %s: %w", config.RedactURLs(u.String()), err)
		}
		return token, nil
	}), nil
}

// unencodedBasicAuth sends the client ID and secret without the URL encoding that the OAuth library always applies.
type unencodedBasicAuth struct {
	next       http.RoundTripper
	id, secret string
}

func (a unencodedBasicAuth) RoundTrip(r *http.Request) (*http.Response, error) {
	if _, _, ok := r.BasicAuth(); ok { // absent after a redirect to another host
		r = r.Clone(r.Context())
		r.SetBasicAuth(a.id, a.secret)
	}
	return a.next.RoundTrip(r)
}

// tokenRetryPause keeps the connections of a node from flooding an OAuth server that fails.
const tokenRetryPause = time.Second

// cachedTokens reuses a token for the first half of its lifetime, and for the rest of it while obtain fails. Sessions
// are renewed late in the lifetime of their token, so a renewal always gets a new one.
func cachedTokens(obtain func(context.Context) (*oauth2.Token, error)) tokenSource {
	lock := make(chan struct{}, 1)
	var token string
	var renew, expires time.Time
	var failure error
	return func(ctx context.Context) (string, error) {
		select {
		case lock <- struct{}{}:
			defer func() { <-lock }()
		case <-ctx.Done():
			return "", ctx.Err()
		}
		if !time.Now().Before(renew) {
			fresh, err := obtain(ctx)
			if failure, renew = err, time.Now().Add(tokenRetryPause); err == nil {
				token, expires = fresh.AccessToken, fresh.Expiry
				var claims jwt.RegisteredClaims
				if _, _, err := jwt.NewParser().ParseUnverified(token, &claims); err == nil && claims.ExpiresAt != nil {
					expires = claims.ExpiresAt.Time
				}
				renew = time.Now().Add(time.Until(expires) / 2)
			}
		}
		if failure != nil && !time.Now().Before(expires) {
			return "", failure
		}
		return token, nil
	}
}

// unsignedTokens builds tokens from the unsecuredLogin options of a login module (KIP-255).
func unsignedTokens(m loginModule) (tokenSource, error) {
	lifetime, err := strconv.ParseUint(cmp.Or(m.options["unsecuredLoginLifetimeSeconds"], "3600"), 10, 31)
	if err != nil {
		return nil, errors.New("the JAAS option unsecuredLoginLifetimeSeconds must be a number of at least 0")
	}
	fixed := map[string]any{}
	for option, value := range m.options {
		switch kind, name, _ := strings.Cut(option, "_"); kind {
		case "unsecuredLoginStringClaim":
			fixed[name] = value
		case "unsecuredLoginNumberClaim":
			if fixed[name], err = strconv.ParseFloat(value, 64); err != nil {
				return nil, fmt.Errorf("the JAAS option %s must be a number", option)
			}
		case "unsecuredLoginListClaim":
			if value != "" { // the first character is the separator
				fixed[name] = strings.Split(value[1:], value[:1])
			}
		}
	}
	if claim := cmp.Or(m.options["unsecuredLoginPrincipalClaimName"], "sub"); fixed[claim] == nil {
		return nil, fmt.Errorf("an unsigned token needs the JAAS option unsecuredLoginStringClaim_%s", claim)
	}
	return func(context.Context) (string, error) {
		now := time.Now().Unix()
		claims := jwt.MapClaims{"iat": now, "exp": now + int64(lifetime)}
		maps.Copy(claims, fixed)
		return jwt.NewWithClaims(jwt.SigningMethodNone, claims).SignedString(jwt.UnsafeAllowNoneSignatureType)
	}, nil
}
