//go:build synctests

package cluster

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/diagnosis/notify"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

// maxNotificationDelay is the promised time from the start of an incident to its message.
const maxNotificationDelay = 3 * time.Minute

var webhookAddress = fmt.Sprintf("n%d:80", clientHost)

// serveWebhook collects the cluster's notifications until the stage ends.
func (s *stage) serveWebhook() {
	listener, err := s.w.net.Attach(clientHost).Listen("tcp", webhookAddress)
	s.must(err)
	server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var m notify.Message
		if json.NewDecoder(r.Body).Decode(&m) == nil { // a broker can crash while it sends
			s.mu.Lock()
			defer s.mu.Unlock()
			s.notifications = append(s.notifications, m)
		}
	})}
	s.running.Go(func() { _ = server.Serve(listener) })
	s.t.Cleanup(func() { server.Close() })
}

// checkNotifications expects one message that names the cause of an incident, and none for an ordinary operation.
func (s *stage) checkNotifications(in incident, began time.Time) {
	time.Sleep(time.Until(began.Add(maxNotificationDelay)))
	s.mu.Lock()
	defer s.mu.Unlock()
	var got []string
	for _, m := range s.notifications {
		got = append(got, m.Incident.Cause.Check)
		isInnocentConsumer := m.Incident.Cause.Check == rules.GroupStalled && !slices.Contains(in.want, rules.GroupStalled)
		if isInnocentConsumer && strings.Contains(m.Text(), "group skip") {
			s.t.Errorf("got %q, want no skip for a consumer that a broker holds up", m.Text())
		}
	}
	want := in.want
	if slices.Contains(want, rules.BrokerIsolated) {
		// Each side of a split network reports the other. The single broker cannot tell the split from a lost quorum.
		want = []string{rules.BrokerDown, rules.NoController}
		slices.Sort(got)
		// A consumer that still fetches from that broker is really stalled. The majority cannot see why, and blaming the
		// missing broker would hide every stuck consumer for as long as a machine is off.
		got = slices.DeleteFunc(got, func(check string) bool { return check == rules.GroupStalled })
	}
	isSentByFaultyBroker := len(got) > 0 && slices.Contains(s.faulty, s.notifications[0].Broker)
	if slices.Contains(want, rules.LinkBroken) && isSentByFaultyBroker {
		// One end of the broken link cannot know that others still reach the other end.
		want = []string{rules.AddressUnreachable}
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("got notifications of %q, want %q: %+v", got, want, s.notifications)
	}
}
