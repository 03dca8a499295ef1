package network

import (
	"sync"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// maxRememberedLogins bounds recentLogins. Beyond it, some logins are recorded more often than necessary.
const maxRememberedLogins = 10_000

// recentLogins coalesces the successful logins by user and address. The zero value is ready for concurrent use.
type recentLogins struct {
	mu       sync.Mutex // a leaf
	recorded map[loginSource]loginRecord
}

type loginSource struct{ principal, host string }

type loginRecord struct {
	at          time.Time
	oldPassword bool
}

// isNews reports whether a login must be recorded, and remembers it in that case.
func (l *recentLogins) isNews(source loginSource, login loginRecord) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := l.recorded[source]
	if last.oldPassword == login.oldPassword && login.at.Sub(last.at) < extension.LoginInterval {
		return false
	}
	if l.recorded == nil || len(l.recorded) >= maxRememberedLogins {
		l.recorded = map[loginSource]loginRecord{}
	}
	l.recorded[source] = login
	return true
}

// recordLogin records that the connection has authenticated, unless its user has recently done so from the same address.
func (c *conn) recordLogin() {
	if c.identity.Principal == security.Anonymous {
		return
	}
	info := events.LoginInfo{
		Principal: c.identity.Principal.String(), Host: c.loginHost(), Listener: c.ln.name, OldPassword: c.hasOldPassword(),
	}
	if c.srv.logins.isNews(loginSource{info.Principal, info.Host}, loginRecord{time.Now(), info.OldPassword}) {
		c.srv.opts.Ledger.Record(c.srv.log, events.Entry{
			Reason: events.LoggedIn, Actor: info.Principal + " at " + info.Host, Owner: ownerOf(c.identity.Principal, c.ip), Info: info,
		})
	}
}

// loginHost returns the address of the client, or of the browser for which the console has connected.
func (c *conn) loginHost() string {
	if c.browser.IsValid() {
		return c.browser.String()
	}
	return c.ip.String()
}
