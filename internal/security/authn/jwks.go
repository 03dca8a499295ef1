package authn

import (
	"cmp"
	"context"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/MicahParks/jwkset"
	"github.com/golang-jwt/jwt/v5"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/config"
)

const (
	// minDownloadInterval limits the downloads that clients cause with unknown key IDs.
	minDownloadInterval = time.Second
	maxKeySetBytes      = 1 << 20
	defaultOAuthTimeout = 10 * time.Second
)

// keySet holds the keys that sign tokens. It keeps them while their server is unreachable.
type keySet struct {
	url                *url.URL
	client             *http.Client // nil for a file, which is loaded with the rest of the configuration
	interval           time.Duration
	minPause, maxPause time.Duration // after a failed download

	keys atomic.Pointer[[]jwkset.JWK]

	downloading chan struct{} // a lock, held during a download, that guards the fields below
	attempted   time.Time     // start of the last download
	notBefore   time.Time     // earliest start of the next
	stale       time.Time     // when the keys must be downloaded again
	pause       time.Duration
	err         error // of the last download
}

// endpointURL parses an https, http or file URL, and returns the path if it is a file.
func (l *loader) endpointURL(v config.BrokerValues, setting config.BrokerText) (u *url.URL, file string, err error) {
	allowed, restricted := l.systemList(config.PropertyAllowedOAuthURLs)
	if restricted && !slices.Contains(allowed, v.String(setting)) {
		return nil, "", fmt.Errorf("%s is not in -D%s; add it there", setting, config.PropertyAllowedOAuthURLs)
	}
	u, err = url.Parse(v.String(setting))
	switch {
	case err == nil && u.Scheme == "file":
		return u, cmp.Or(u.Path, u.Opaque), nil
	case err == nil && (u.Scheme == "https" || u.Scheme == "http") && u.Host != "":
		return u, "", nil
	}
	return nil, "", fmt.Errorf("%s must be an https, http or file URL", setting)
}

// oauthClient returns the client for the OAuth server. As in Kafka, its TLS settings are ssl.* options of the login
// module, and the listener's trust store does not apply.
func (l *loader) oauthClient(v config.BrokerValues, m loginModule) (*http.Client, error) {
	options, err := config.ClientValues(m.options)
	if err != nil {
		return nil, err
	}
	material, err := l.tls(options)
	if err != nil {
		return nil, fmt.Errorf("JAAS option %w", err)
	}
	connect := cmp.Or(v.Duration(config.SASLLoginConnectTimeoutMs), defaultOAuthTimeout)
	read := cmp.Or(v.Duration(config.SASLLoginReadTimeoutMs), defaultOAuthTimeout)
	dial := l.env.Dial
	secure := material.base.Clone()
	secure.Certificates = material.pairs
	if !material.verifyHost {
		secure = material.clientConfig("")
	}
	return &http.Client{Timeout: connect + read, Transport: &http.Transport{
		Proxy: http.ProxyFromEnvironment, TLSClientConfig: secure, ResponseHeaderTimeout: read,
		DisableKeepAlives: true, // requests are rare, and an idle connection would need an owner
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, connect)
			defer cancel()
			return dial(ctx, network, address)
		},
	}}, nil
}

// keySet returns the configured key set. It downloads nothing, so an unreachable OAuth server cannot prevent a start.
func (l *loader) keySet(v config.BrokerValues, m loginModule, previous *keySet) (*keySet, error) {
	setting := config.SASLOAuthBearerJWKSEndpointURL
	u, file, err := l.endpointURL(v, setting)
	if err != nil {
		return nil, err
	}
	k := &keySet{
		url: u, interval: v.Duration(config.SASLOAuthBearerJWKSEndpointRefreshMs),
		minPause:    v.Duration(config.SASLOAuthBearerJWKSEndpointRetryBackoffMs),
		maxPause:    v.Duration(config.SASLOAuthBearerJWKSEndpointRetryBackoffMaxMs),
		downloading: make(chan struct{}, 1),
	}
	k.keys.Store(new([]jwkset.JWK))
	if file != "" {
		data, err := l.read(file)
		if err == nil {
			err = k.store(data)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", setting, err)
		}
		return k, nil
	}
	if previous != nil && previous.url.String() == u.String() {
		k.keys.Store(previous.keys.Load())
	}
	k.client, err = l.oauthClient(v, m)
	return k, err
}

// store replaces the keys. It skips those that cannot verify a signature, because providers publish others too.
func (k *keySet) store(document []byte) error {
	var set jwkset.JWKSMarshal
	if err := json.Unmarshal(document, &set); err != nil {
		return fmt.Errorf("the document is not a JSON web key set: %w", err)
	}
	var keys []jwkset.JWK
	for _, encoded := range set.Keys {
		key, err := jwkset.NewJWKFromMarshal(encoded, jwkset.JWKMarshalOptions{}, jwkset.JWKValidateOptions{SkipAll: true})
		if err != nil || encoded.USE == jwkset.UseEnc {
			continue
		}
		if public, isRSA := key.Key().(*rsa.PublicKey); !isRSA || public.N.BitLen() >= 2048 { // RFC 7518, section 3.3
			keys = append(keys, key)
		}
	}
	if len(keys) == 0 {
		return errors.New("the key set has no usable signing key")
	}
	k.keys.Store(&keys)
	return nil
}

// find returns the keys that may have signed a token. If there is none, the keys may have been rotated, and it
// downloads them.
func (k *keySet) find(ctx context.Context, token *jwt.Token) (any, error) {
	id, _ := token.Header["kid"].(string)
	candidates := func() (set jwt.VerificationKeySet) {
		for _, key := range *k.keys.Load() {
			if m := key.Marshal(); (id == "" || id == m.KID) &&
				slices.Contains([]string{"", token.Method.Alg()}, m.ALG.String()) {
				set.Keys = append(set.Keys, key.Key())
			}
		}
		return set
	}
	if len(candidates().Keys) == 0 && k.client != nil {
		if err := k.downloadSince(ctx, time.Now()); err != nil {
			return nil, err
		}
	}
	if set := candidates(); len(set.Keys) > 0 {
		return set, nil
	}
	return nil, fmt.Errorf("%s has no key with the ID %.64q", config.RedactURLs(k.url.String()), id)
}

// downloadSince returns the result of a download that started at or after since, unless failed downloads are backing
// off. Concurrent callers share one download.
func (k *keySet) downloadSince(ctx context.Context, since time.Time) error {
	select {
	case k.downloading <- struct{}{}:
		defer func() { <-k.downloading }()
	case <-ctx.Done():
		return ctx.Err()
	}
	wait := time.Until(k.notBefore)
	if k.attempted.After(since) || (k.err != nil && wait > 0) {
		return k.err
	}
	select {
	case <-time.After(wait):
		return k.download(ctx)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// refresh downloads the keys if they are stale. It returns the error of the last download.
func (k *keySet) refresh(ctx context.Context) error {
	select {
	case k.downloading <- struct{}{}:
		defer func() { <-k.downloading }()
	case <-ctx.Done():
		return nil
	}
	if now := time.Now(); k.client == nil || now.Before(k.stale) || now.Before(k.notBefore) {
		return k.err
	}
	return k.download(ctx)
}

func (k *keySet) download(ctx context.Context) error {
	started := time.Now()
	err := k.get(ctx)
	if ctx.Err() != nil {
		return ctx.Err() // says nothing about the server
	}
	k.attempted, k.err = started, nil
	if err != nil {
		k.err = fmt.Errorf("cannot download the signing keys from %s: %w", config.RedactURLs(k.url.String()), err)
		k.pause = backoff.Next(k.pause, k.minPause, k.maxPause)
		k.notBefore, k.stale = time.Now().Add(k.pause), time.Time{}
		return k.err
	}
	k.pause, k.notBefore, k.stale = 0, started.Add(minDownloadInterval), started.Add(k.interval)
	return nil
}

func (k *keySet) get(ctx context.Context) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, k.url.String(), nil)
	if err != nil {
		return err
	}
	defer k.client.CloseIdleConnections() // also ends a dial that has outlived the request
	resp, err := k.client.Do(req)
	if err != nil {
		return errors.Unwrap(err) // without the URL
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New("HTTP status " + strings.TrimSpace(resp.Status))
	}
	document, err := io.ReadAll(io.LimitReader(resp.Body, maxKeySetBytes))
	if err != nil {
		return err
	}
	return k.store(document)
}
