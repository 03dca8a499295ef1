package console

import (
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/extension"
)

type notificationsView struct {
	Status    extension.WatchStatus
	Verdict   string
	IsWorking bool
	Results   []extension.NotificationResult // of a test
}

func (r *request) showNotifications(status extension.WatchStatus, results []extension.NotificationResult) error {
	view := notificationsView{Status: status, Results: results}
	view.Verdict, view.IsWorking = admin.NotificationVerdict(status)
	return r.render("notifications", "Notifications", view)
}

func notificationsPage(r *request) error {
	direct, status, err := admin.ConnectToWatched(r.ctx, r.client)
	if err != nil {
		return err
	}
	direct.Close()
	r.live = true
	return r.showNotifications(status, nil)
}

// testReceiver sends a test message to a stored receiver. It takes no URL, so a page cannot make a broker call any address.
func testReceiver(r *request) error {
	// A broker takes longer than responseTimeout to find out that a receiver does not respond.
	patient, err := r.h.newClient(r.cluster, r.session, kgo.RequestTimeoutOverhead(requestTimeout))
	if err != nil {
		return err
	}
	defer patient.Close()
	direct, status, err := admin.ConnectToWatched(r.ctx, patient)
	if err != nil {
		return err
	}
	defer direct.Close()
	if status.IntervalMs == 0 {
		return admin.ErrNotWatching
	}
	name := r.field("receiver")
	results, err := direct.TestNotification(r.ctx, status.Watcher, extension.NotificationTest{Receiver: name})
	if err != nil {
		r.reject(err)
	} else if len(results) == 0 {
		r.reject(notFound("no message was sent, because there is no receiver %s", name))
	}
	return r.showNotifications(status, results)
}
