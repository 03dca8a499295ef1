package console

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/config"
)

const (
	maxAuthentications = 4
	maxLoginBytes      = 32 << 10
	maxUserBytes       = 256
	// Failed logins per loginWindow. The limit per address is higher because a proxy's users share one.
	loginWindow           = time.Minute
	maxFailuresPerUser    = 10
	maxFailuresPerAddress = 60
	maxLoginCounters      = 8192
	tokenSuffix           = " delegation token"
)

// loginLimiter counts login attempts in fixed windows, by address and by user at an address.
type loginLimiter struct {
	mu     sync.Mutex
	start  time.Time
	counts map[loginKey]int
}

type loginKey struct {
	network netip.Prefix
	user    string // empty for all users
}

// attempt counts an attempt, unless a limit is reached. Call refund if it succeeds.
func (l *loginLimiter) attempt(from netip.Addr, user string, now time.Time) (refund func(), ok bool) {
	network, _ := from.Unmap().Prefix(min(from.Unmap().BitLen(), 64)) // one IPv6 host has a whole /64
	all, one := loginKey{network: network}, loginKey{network, "user " + user}
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.start) >= loginWindow {
		l.start, l.counts = now, map[loginKey]int{}
	}
	counts := l.counts
	if counts[all] >= maxFailuresPerAddress || counts[one] >= maxFailuresPerUser {
		return nil, false
	}
	for key := range counts { // forgetting an arbitrary counter is better than locking everybody out
		if len(counts) < maxLoginCounters {
			break
		}
		delete(counts, key)
	}
	counts[all]++
	counts[one]++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		counts[all]--
		counts[one]--
	}, true
}

// loginMethods returns the choices of the login form.
func loginMethods(mechanisms []string) []string {
	methods := slices.Clone(mechanisms)
	for _, m := range mechanisms {
		if m == config.MechanismScram256 || m == config.MechanismScram512 {
			methods = append(methods, m+tokenSuffix)
		}
	}
	return methods
}

// mechanismOf returns the SASL mechanism for one of loginMethods.
func mechanismOf(method, user, secret string) sasl.Mechanism {
	name, isToken := strings.CutSuffix(method, tokenSuffix)
	switch name {
	case config.MechanismPlain:
		return plain.Auth{User: user, Pass: secret}.AsMechanism()
	case config.MechanismOAuthBearer:
		return oauth.Auth{Token: strings.TrimSpace(secret)}.AsMechanism()
	case config.MechanismScram256:
		return scram.Auth{User: user, Pass: secret, IsToken: isToken}.AsSha256Mechanism()
	}
	return scram.Auth{User: user, Pass: secret, IsToken: isToken}.AsSha512Mechanism()
}

// tokenSubject returns the subject of a JWT, for display. The broker verifies the token.
func tokenSubject(token string) string {
	var claims struct{ Sub string }
	if parts := strings.Split(token, "."); len(parts) > 1 {
		text, _ := base64.RawURLEncoding.DecodeString(parts[1])
		_ = json.Unmarshal(text, &claims) // an invalid token has no subject
	}
	return cmp.Or(claims.Sub, "token")
}

// cookieName includes the node, because browsers share cookies among the ports of a host.
func (r *request) cookieName() string { return fmt.Sprint("stele_session_", r.h.o.Node) }

// setCookie sets the session cookie, or deletes it if token is empty.
func (r *request) setCookie(token string) {
	cookie := &http.Cookie{
		Name: r.cookieName(), Value: token, Path: r.h.o.PathPrefix + "/", HttpOnly: true, SameSite: http.SameSiteLaxMode,
		Secure: r.TLS != nil || strings.HasPrefix(r.Header.Get("Origin"), "https://"),
	}
	if token == "" {
		cookie.MaxAge = -1
	}
	http.SetCookie(r.w, cookie)
}

// localPath returns path if a redirect to it stays on this site, and otherwise "/".
func localPath(path string) string {
	if _, err := url.ParseRequestURI(path); err != nil || !strings.HasPrefix(path, "/") ||
		strings.HasPrefix(path, "//") || strings.Contains(path, `\`) {
		return "/"
	}
	return path
}

func loginPage(r *request) error {
	if len(r.cluster.Mechanisms) == 0 {
		return r.redirect("/")
	}
	return r.render("login", "Log in", struct {
		Methods            []string
		Method, User, Next string
	}{
		loginMethods(r.cluster.Mechanisms), r.PostForm.Get("method"), r.PostForm.Get("user"),
		localPath(cmp.Or(r.PostForm.Get("next"), r.param("next"))),
	})
}

func login(r *request) error {
	if err := r.readForm(maxLoginBytes); err != nil {
		return err
	}
	method, user, secret := r.field("method"), r.field("user"), r.PostForm.Get("secret")
	if method == config.MechanismOAuthBearer {
		user = tokenSubject(secret)
	}
	retry := func(status int, text string) error {
		return r.again(loginPage, &pageError{status: status, text: text})
	}
	if !slices.Contains(loginMethods(r.cluster.Mechanisms), method) || user == "" || secret == "" ||
		len(user) > maxUserBytes {
		return retry(http.StatusBadRequest, "enter your credentials")
	}
	peer, _ := netip.ParseAddrPort(r.RemoteAddr)
	refund, ok := r.h.logins.attempt(peer.Addr(), user, time.Now())
	if !ok {
		return retry(http.StatusTooManyRequests, "too many failed logins; wait a minute")
	}
	release, err := r.h.authentications.acquire(r.ctx)
	if err != nil {
		return err
	}
	defer release()
	s := newSession(user, mechanismOf(method, user, secret), time.Now())
	s.browser = peer.Addr().Unmap()
	client, err := r.h.newClient(r.cluster, s)
	if err != nil {
		return err
	}
	if err := client.Ping(r.ctx); err != nil {
		client.Close()
		// The name may be a password in the wrong field. The broker's event has it if such a user exists.
		r.h.o.Logger.Info("console login failed", "client", r.RemoteAddr, "cause", err)
		// An OAUTHBEARER rejection has no error code, so only a timeout is told apart.
		if !access.IsAuthenticationFailure(err) && isTimeout(err) {
			return retry(http.StatusServiceUnavailable, "the broker did not respond; try again")
		}
		return retry(http.StatusUnauthorized, "the broker rejected these credentials")
	}
	refund()
	r.h.o.Logger.Info("console login", "user", user, "mechanism", method, "client", r.RemoteAddr)
	s.put(pooledClient{client, time.Now()})
	r.h.startSweeper()
	r.setCookie(r.h.sessions.add(s))
	return r.redirect(localPath(r.field("next")))
}

func logout(r *request) error {
	if r.session.mechanism != nil {
		r.session.end()
	}
	r.setCookie("")
	return r.redirect("/login")
}

// authenticated runs serve with a session and a client, or redirects to the login page.
func authenticated(serve func(*request) error) func(*request) error {
	return func(r *request) error {
		if len(r.cluster.Mechanisms) == 0 {
			r.session = r.h.sessions.shared()
		} else if cookie, err := r.Cookie(r.cookieName()); err == nil {
			r.session = r.h.sessions.find(cookie.Value, time.Now(), r.Header.Get(pollHeader) == "")
		}
		if r.session == nil {
			return r.redirectToLogin()
		}
		r.h.startSweeper()
		releaseOwn, err := r.session.requests.acquire(r.ctx)
		if err != nil {
			return err
		}
		defer releaseOwn()
		if r.Method == http.MethodPost { // before the shared slot, which a stalled upload must not hold
			if err := r.readForm(maxFormBytes); err != nil {
				return err
			}
		}
		releaseShared, err := r.h.requests.acquire(r.ctx)
		if err != nil {
			return err
		}
		defer releaseShared()
		client, release, err := r.lease()
		if err != nil {
			return err
		}
		defer release()
		r.client = client
		if err = serve(r); err != nil && r.session != nil && r.session.ended.Load() {
			return r.redirectToLogin()
		}
		return err
	}
}

func (r *request) redirectToLogin() error {
	if r.Method != http.MethodGet || r.fromScript() || r.URL.Path == "/" {
		return r.redirect("/login")
	}
	return r.redirect("/login?next=" + url.QueryEscape(r.URL.RequestURI()))
}
