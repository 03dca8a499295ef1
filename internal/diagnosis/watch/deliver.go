package watch

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/diagnosis/notify"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// There is no queue of messages. Each round compares every incident with what each receiver has accepted, so the state
// that the brokers copy is all that a successor needs.

const (
	// maxMessagesPerRound bounds the rate at one receiver: 15 messages a minute by default.
	maxMessagesPerRound = 5
	// deliveryTime is how long a round keeps starting further messages to one receiver.
	deliveryTime = 5 * time.Second
	// maxRetryPause is the most intervals between the attempts at a failing receiver: 2 minutes by default.
	maxRetryPause = 6
	// maxDeliveryDelay is how long after the end of an incident its message is given up.
	maxDeliveryDelay = 24 * time.Hour
)

// attempt is a try to reach a receiver.
type attempt struct {
	url   string
	round time.Time // Watcher.roundBegan
}

// dueMessage is a message, and its number within its incident.
type dueMessage struct {
	notify.Message
	number int
}

// deliver sends what is due. A slow receiver does not delay the others.
func (w *Watcher) deliver(ctx context.Context) {
	receivers := w.opts.Receivers()
	w.mu.Lock()
	w.state.Receivers = w.state.statusOf(receivers)
	for incident := range w.state.open() {
		address(incident, receivers)
	}
	w.mu.Unlock()
	var all sync.WaitGroup
	for _, to := range receivers {
		all.Go(func() { w.deliverTo(ctx, to) })
	}
	all.Wait()
}

func (w *Watcher) deliverTo(ctx context.Context, to notify.Receiver) {
	due, open, mayTry := w.plan(to)
	if !mayTry {
		return
	}
	var results []error
	began := time.Now()
	for _, m := range due {
		if time.Since(began) > deliveryTime {
			break
		}
		// A failure does not end the loop, because a receiver may reject only one message, for example as spam.
		err := w.opts.Sender.Send(ctx, to, m.Message)
		if err == nil {
			w.markDelivered(to, m)
		}
		results = append(results, err)
	}
	if to.Kind() == notify.Heartbeat {
		results = append(results, w.opts.Sender.Send(ctx, to, notify.Message{}))
	}
	if to.Kind() == notify.Alertmanager && len(due) == 0 {
		// Even without an open incident, this shows whether the next alert would arrive.
		results = append(results, w.opts.Sender.RenewAlerts(ctx, to, open))
	}
	if len(results) > 0 && ctx.Err() == nil {
		w.noteAttempt(to, cmp.Or(results...))
	}
}

// plan returns the messages that a receiver lacks, most urgent first, and the open incidents that it already has.
func (w *Watcher) plan(to notify.Receiver) (due []dueMessage, open []notify.Message, mayTry bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tracker == nil {
		return nil, nil, false
	}
	if to.Kind() == notify.Heartbeat {
		// A heartbeat says that somebody would be told of a problem. After a failed delivery it does not pause, which would
		// look like the death of the cluster.
		return nil, nil, !w.hasFailed
	}
	for _, incident := range w.state.Incidents {
		delivered, isAddressed := incident.Delivered[to.Name]
		isSilenced := incident.IsOpen() && incident.Acknowledged
		isTooOld := !incident.IsOpen() && time.Since(incident.Ended) > maxDeliveryDelay
		if !isAddressed || isSilenced || isTooOld {
			continue
		}
		m := w.message(notify.Opened, incident.Incident)
		switch {
		case delivered == incident.Message:
			if incident.IsOpen() {
				open = append(open, m)
			}
			continue
		case !incident.IsOpen() && slices.Contains(incident.Told, rules.LostRecords):
			// The records stay lost, so the end of the finding is no good news. A receiver must still learn of the loss.
			if delivered >= incident.Message-1 {
				continue
			}
			m.Incident.Ended = time.Time{}
		case !incident.IsOpen():
			m.Status, m.Missed = notify.Ended, delivered == 0
		case delivered > 0:
			m.Status = notify.Updated
		}
		due = append(due, dueMessage{m, incident.Message})
	}
	// The sort is stable, so that the end of an incident precedes a relapse of the same severity.
	slices.SortStableFunc(due, func(a, b dueMessage) int {
		return rules.Severity(a.Incident.Severity).Compare(rules.Severity(b.Incident.Severity))
	})
	return due[:min(len(due), maxMessagesPerRound)], open, !w.isPausing(to)
}

// address makes receivers the recipients of an open incident. A receiver that is added later therefore hears nothing of
// incidents that have already ended.
func address(incident *extension.TrackedIncident, receivers []notify.Receiver) {
	willing := slices.DeleteFunc(slices.Clone(receivers), func(r notify.Receiver) bool {
		return r.Kind() == notify.Heartbeat || (r.CriticalOnly && incident.Severity != string(rules.Critical))
	})
	named := slices.DeleteFunc(slices.Clone(willing), func(r notify.Receiver) bool {
		return !slices.ContainsFunc(incident.Cause.Notify, func(item string) bool { return config.NamesReceiver(item, r.Name) })
	})
	// If the application names no receiver that takes this message, a mistake in its entry must not hide the problem.
	if len(named) == 0 {
		named = willing
	}
	for _, to := range named {
		if _, isAddressed := incident.Delivered[to.Name]; !isAddressed && !incident.Acknowledged {
			setDelivered(incident, to, 0)
		}
	}
}

func setDelivered(incident *extension.TrackedIncident, to notify.Receiver, number int) {
	if incident.Delivered == nil {
		incident.Delivered = map[string]int{}
	}
	incident.Delivered[to.Name] = number
	incident.Version++
}

// isPausing reports whether a receiver has failed too recently: after 3 failures, the next attempt is 3 rounds later. w.mu
// must be held.
func (w *Watcher) isPausing(to notify.Receiver) bool {
	latest := w.attempts[to.Name]
	rounds := min(w.state.receiver(to.Name).Failures, maxRetryPause)
	passed := w.roundBegan.Sub(latest.round).Round(w.opts.Interval)
	return latest.url == to.URL && passed < time.Duration(rounds)*w.opts.Interval
}

func (w *Watcher) message(status notify.Status, incident extension.Incident) notify.Message {
	incident.Keys = nil // they mean nothing to a receiver
	return notify.Message{
		Status: status, ClusterID: w.opts.ClusterID, ClusterName: w.opts.ClusterName(),
		Broker: w.opts.Broker, Time: time.Now().UTC(), Incident: incident,
	}
}

func (w *Watcher) markDelivered(to notify.Receiver, m dueMessage) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if incident := w.state.find(m.Incident.ID); incident != nil {
		setDelivered(incident, to, m.number)
	}
}

// noteAttempt updates the status of a receiver, and logs the first of a series of failures.
func (w *Watcher) noteAttempt(to notify.Receiver, err error) {
	w.mu.Lock()
	w.attempts[to.Name] = attempt{to.URL, w.roundBegan}
	status := w.state.receiver(to.Name)
	if err == nil {
		status.LastSuccess, status.Failures, status.Error = time.Now().UTC(), 0, ""
	} else {
		status.Failures++
		status.Error = err.Error()
	}
	isFirstFailure := status.Failures == 1
	w.mu.Unlock()
	if isFirstFailure {
		w.opts.Logger.Warn("failed to send a notification; `stele notify list` shows the state of the receivers",
			"receiver", to.Name, "cause", err)
	}
}

// receiver returns the status of a receiver, which the caller may change.
func (s *state) receiver(name string) *extension.ReceiverStatus {
	at := slices.IndexFunc(s.Receivers, func(r extension.ReceiverStatus) bool { return r.Name == name })
	if at < 0 {
		at = len(s.Receivers)
		s.Receivers = append(s.Receivers, extension.ReceiverStatus{Name: name})
	}
	return &s.Receivers[at]
}

// statusOf returns the status of each configured receiver.
func (s *state) statusOf(receivers []notify.Receiver) []extension.ReceiverStatus {
	statuses := []extension.ReceiverStatus{}
	for _, r := range receivers {
		status := *s.receiver(r.Name)
		status.CriticalOnly = r.CriticalOnly
		statuses = append(statuses, status)
	}
	return statuses
}

// Test serves call.TestNotification. It sends a test message to the selected receivers.
func (w *Watcher) Test(ctx context.Context, test extension.NotificationTest) []extension.NotificationResult {
	receivers := slices.DeleteFunc(w.opts.Receivers(), func(r notify.Receiver) bool {
		return test.Receiver != "" && r.Name != test.Receiver
	})
	isTrial := test.URL != ""
	if isTrial {
		receivers = []notify.Receiver{{Name: test.Receiver, URL: test.URL}}
	}
	m := w.message(notify.Test, notify.TestIncident(w.opts.Broker, time.Now().UTC()))
	results := make([]extension.NotificationResult, len(receivers))
	var all sync.WaitGroup
	for i, to := range receivers {
		all.Go(func() {
			results[i] = extension.NotificationResult{Broker: w.opts.Broker, Receiver: to.Name}
			err := w.opts.Sender.Send(ctx, to, m)
			if err != nil {
				results[i].Error = err.Error()
			}
			// A mistyped new URL is not stored, and says nothing about the URL that is in use.
			if err == nil || !isTrial {
				w.noteAttempt(to, err)
			}
		})
	}
	all.Wait()
	// Doctor may ask any broker next, and should not report a receiver that has just been repaired.
	w.exchangeWithAll(ctx)
	return results
}
