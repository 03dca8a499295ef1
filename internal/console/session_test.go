package console

import (
	"net/http/httptest"
	"testing"
	"time"
)

func TestSessionsExpireAndAreBounded(t *testing.T) {
	var table sessions
	now := time.Now()
	polled, active := table.add(newSession("ann", nil, now)), table.add(newSession("bob", nil, now))
	var first string
	for i := range maxSessions {
		if token := table.add(newSession("eve", nil, now.Add(time.Duration(i+1)))); i == 0 {
			first = token
		}
	}
	if len(table.byToken) != maxSessions || table.find(first, now, false) != nil {
		t.Errorf("%d sessions remain, or the oldest of the user with the most", len(table.byToken))
	}
	for age := time.Minute; age <= sessionLifetime+time.Minute; age += time.Minute {
		if alive := table.find(polled, now.Add(age), false) != nil; alive != (age <= sessionIdleTimeout) {
			t.Fatalf("idle session after %v: alive is %t", age, alive)
		}
		if alive := table.find(active, now.Add(age), true) != nil; alive != (age <= sessionLifetime) {
			t.Fatalf("active session after %v: alive is %t", age, alive)
		}
	}
	if table.sweep(now.Add(2 * sessionLifetime)); len(table.byToken) != 0 {
		t.Errorf("%d expired sessions remain", len(table.byToken))
	}
}

func TestAClientIsClosedIfItsSessionEndsDuringARequest(t *testing.T) {
	r := &request{h: &Handler{}, cluster: Cluster{Bound: "127.0.0.1:1"}, session: newSession("ann", nil, time.Now()),
		Request: httptest.NewRequest("GET", "/", nil), w: httptest.NewRecorder()}
	client, release, err := r.lease()
	if err != nil {
		t.Fatal(err)
	}
	r.session.end()
	err = r.render("error", "", "")
	if release(); err != nil || client.Context().Err() == nil {
		t.Errorf("the client is still open: %v", err)
	}
}
