// Package notify sends one message to one receiver: a webhook, Slack, Alertmanager or a mail server. It has no state and
// does not retry; package watch decides what to send. Start with [Sender.Send].
//
// The URL of a receiver is a secret, so no error contains any part of it.
package notify

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
)

// The kinds of receiver; see config.ReceiverKind.
const (
	Alertmanager = "alertmanager"
	Heartbeat    = "heartbeat"
	Mail         = "mail"
	Slack        = "slack"
	Webhook      = "webhook"
)

// Kinds lists the kinds of receiver.
func Kinds() []string { return []string{Alertmanager, Heartbeat, Mail, Slack, Webhook} }

// Receiver is a configured destination of messages.
type Receiver struct {
	Name, URL    string
	CriticalOnly bool
}

// Kind returns one of Kinds.
func (r Receiver) Kind() string { return config.ReceiverKind(r.Name) }

// Receivers returns the receivers that have a URL in a broker's settings, sorted by name.
func Receivers(settings config.Layers) (receivers []Receiver) {
	urls, criticalOnly := settings.ReceiverURLs(), settings.EffectiveBroker().List(config.NotifyCriticalOnly)
	for _, name := range slices.Sorted(maps.Keys(urls)) {
		receivers = append(receivers, Receiver{name, urls[name], slices.Contains(criticalOnly, name)})
	}
	return receivers
}

// Timeout limits one delivery.
const Timeout = 10 * time.Second

// Sender opens a new connection for each message. It is safe for concurrent use.
type Sender struct {
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Send delivers a message, and returns nil only if the receiver has accepted it. A heartbeat has no content.
func (s Sender) Send(ctx context.Context, to Receiver, m Message) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	var err error
	switch to.Kind() {
	case Alertmanager:
		err = s.postAlerts(ctx, to.URL, m)
	case Heartbeat:
		err = s.request(ctx, http.MethodGet, to.URL, nil)
	case Mail:
		err = s.sendMail(ctx, to.URL, m)
	case Slack:
		err = s.post(ctx, to.URL, slackBody(m))
	case Webhook:
		err = s.post(ctx, to.URL, webhookBody{m, m.Title(), m.Text()})
	}
	return withoutSecrets(ctx, err, to.URL)
}

// RenewAlerts tells an Alertmanager again that incidents are open, because it forgets its alerts when it restarts.
func (s Sender) RenewAlerts(ctx context.Context, to Receiver, open []Message) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	return withoutSecrets(ctx, s.postAlerts(ctx, to.URL, open...), to.URL)
}

// withoutSecrets returns an error that anyone who may run doctor can be shown.
func withoutSecrets(ctx context.Context, err error, address string) error {
	if err == nil {
		return nil
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("no response within %v", Timeout)
	}
	if withURL, ok := errors.AsType[*url.Error](err); ok {
		err = withURL.Err
	}
	if withAddress, ok := errors.AsType[*net.OpError](err); ok {
		err = withAddress.Err
	}
	if lookup, ok := errors.AsType[*net.DNSError](err); ok {
		return fmt.Errorf("its host name cannot be resolved: %s", lookup.Err)
	}
	text := err.Error()
	if u, err := url.Parse(address); err == nil {
		password, _ := u.User.Password()
		for _, secret := range []string{password, u.Hostname()} {
			if secret != "" {
				text = strings.ReplaceAll(text, secret, "[hidden]")
			}
		}
	}
	// A mail server chooses the length of its reply.
	return fmt.Errorf("%.300s", humanize.OneLine(text))
}
