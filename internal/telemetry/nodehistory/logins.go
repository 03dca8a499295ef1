package nodehistory

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Login is a successful login. A node records few of those that have the same principal and host.
type Login struct {
	Principal string    `json:"principal"`
	Host      string    `json:"host"`
	Time      time.Time `json:"time"`
	// OldPassword is set if the password had been replaced, and worked only because its rotation was unfinished.
	OldPassword bool `json:"oldPassword,omitempty"`
}

// Logins has the latest login of each principal from each host.
type Logins map[[2]string]Login

// Add adds a login, unless a later one from the same principal and host is known.
func (l Logins) Add(login Login) {
	source := [2]string{login.Principal, login.Host}
	if !login.Time.Before(l[source].Time) {
		l[source] = login
	}
}

// Sorted returns the logins by principal, and then by host.
func (l Logins) Sorted() []Login {
	sorted := slices.AppendSeq([]Login{}, maps.Values(l))
	slices.SortFunc(sorted, func(a, b Login) int {
		return cmp.Or(cmp.Compare(a.Principal, b.Principal), cmp.Compare(a.Host, b.Host))
	})
	return sorted
}
