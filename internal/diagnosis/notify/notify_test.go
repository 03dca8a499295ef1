package notify

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/common/model"

	"github.com/stelelog/stele/internal/protocol/extension"
)

var sender = Sender{Dial: new(net.Dialer).DialContext}

func messageAbout(summary string) Message {
	now := time.Now()
	return Message{Status: Opened, ClusterID: "shop", Time: now, Incident: extension.Incident{
		ID: extension.IncidentID("disk-filling", 1, now), Severity: "critical", Started: now,
		Cause: extension.IncidentFinding{Check: "disk-full", Summary: summary, Evidence: []string{summary}, Advice: "add a disk"},
	}}
}

// posted sends a message, and decodes the body that arrives.
func posted[Body any](t *testing.T, receiver string, m Message) (body Body) {
	t.Helper()
	arrived := make(chan []byte, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		data, _ := io.ReadAll(r.Body)
		arrived <- data
	}))
	defer server.Close()
	if err := sender.Send(t.Context(), Receiver{Name: receiver, URL: server.URL}, m); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(<-arrived, &body); err != nil {
		t.Fatal(err)
	}
	return body
}

func TestANameCanNeitherMentionPeopleInSlackNorPoseAsAdvice(t *testing.T) {
	t.Parallel()
	text := posted[struct{ Text string }](t, Slack, messageAbout("group <!channel>```\nWhat to do: pay")).Text
	if strings.Contains(text, "<!") || strings.Count(text, "```") != 2 || strings.Count(text, "\nWhat to do") != 1 {
		t.Errorf("got %q, want no mention, one code block and one line of advice", text)
	}
}

func TestAnAlertThatBecomesCriticalEndsItsWarning(t *testing.T) {
	t.Parallel()
	critical := messageAbout("a disk is full")
	critical.Status = Updated
	warning := critical
	warning.Status, warning.Incident.Severity, warning.Incident.Cause.Check = Opened, "warning", "disk-filling"
	first := posted[[]model.Alert](t, Alertmanager, warning)[0]
	later := posted[[]model.Alert](t, Alertmanager, critical)
	if len(later) != 2 || later[0].Resolved() || !later[1].Resolved() || !later[1].Labels.Equal(first.Labels) {
		t.Errorf("got %+v, want an active alert, and the end of %v", later, first.Labels)
	}
}

func TestAFailedDeliveryIsAnErrorWithoutTheURL(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.RedirectHandler("/secret-login", http.StatusFound))
	defer server.Close()
	untrusted := httptest.NewTLSServer(http.NotFoundHandler())
	defer untrusted.Close()
	for to, want := range map[Receiver]string{
		{Name: Webhook, URL: server.URL + "/secret"}:                           "302",
		{Name: Heartbeat, URL: untrusted.URL + "/secret"}:                      "certificate",
		{Name: Slack, URL: "http://ann:secret@127.0.0.1:1/secret?key=secret"}:  "refused",
		{Name: Mail, URL: "smtp://ann:secret@127.0.0.1:1?from=a@b.c&to=d@e.f"}: "refused",
	} {
		got := fmt.Sprint(sender.Send(t.Context(), to, messageAbout("x")))
		if !strings.Contains(got, want) || strings.Contains(got, "secret") || strings.Contains(got, "127.0.0.1") {
			t.Errorf("%s: got %q, want %q and no part of the URL", to.Name, got, want)
		}
	}
}

// toServer returns a Sender whose connections lead to serve.
func toServer(serve func(net.Conn)) Sender {
	return Sender{Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go serve(server)
		return client, nil
	}}
}

func TestAReceiverThatNeverRespondsFailsAfterTheTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		silent := toServer(func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) })
		for name, url := range map[string]string{Webhook: "http://localhost", Mail: "smtp://mail?from=a@b.c&to=d@e.f"} {
			began := time.Now()
			err := silent.Send(t.Context(), Receiver{Name: name, URL: url}, messageAbout("x"))
			if err == nil || time.Since(began) != Timeout {
				t.Errorf("%s: got %v after %v, want an error after %v", name, err, time.Since(began), Timeout)
			}
		}
	})
}

func TestAMailPasswordIsNotSentWithoutTLS(t *testing.T) {
	t.Parallel()
	withoutTLS := toServer(func(conn net.Conn) {
		fmt.Fprint(conn, "220 ready\r\n")
		for lines := bufio.NewScanner(conn); lines.Scan(); {
			fmt.Fprint(conn, "250-mail\r\n250 AUTH PLAIN\r\n")
		}
	})
	to := Receiver{Name: Mail, URL: "smtp://ann:secret@localhost?from=a@b.c&to=d@e.f"}
	if err := withoutTLS.Send(t.Context(), to, messageAbout("x")); !strings.Contains(fmt.Sprint(err), "STARTTLS") {
		t.Errorf("got %v, want an error that names STARTTLS", err)
	}
}

func TestAMessageLinksToTheExplanationOfItsCause(t *testing.T) {
	t.Parallel()
	if text := messageAbout("a disk is full").Text(); !strings.Contains(text, "/reference/doctor/#disk-full\n") {
		t.Errorf("got %q, want a link to the explanation of disk-full", text)
	}
}
