package notify

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/prometheus/common/model"
)

func (s Sender) post(ctx context.Context, address string, content any) error {
	body, err := json.Marshal(content)
	if err != nil {
		return err
	}
	return s.request(ctx, http.MethodPost, address, body)
}

func (s Sender) request(ctx context.Context, method, address string, body []byte) error {
	req, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("User-Agent", "stele")
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	transport := &http.Transport{DialContext: s.Dial, Proxy: http.ProxyFromEnvironment, TLSHandshakeTimeout: Timeout}
	defer transport.CloseIdleConnections()
	client := http.Client{
		Transport: transport,
		// A redirect to a login page would end with the status 200, although the message is lost.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	// The error leaves the body out, or a test message could be used to read pages that only the broker can reach.
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("the receiver responded with HTTP status %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return nil
}

type webhookBody struct {
	Message
	Title string `json:"title"`
	Text  string `json:"text"`
}

// slackEscaper keeps a group named <!channel> from alerting everybody, and any name from ending the code block.
var slackEscaper = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;", "``", "`\u200b`\u200b")

func slackBody(m Message) map[string]any {
	text := fmt.Sprintf("*%s*\n```\n%s```", slackEscaper.Replace(m.Title()), slackEscaper.Replace(m.Text()))
	return map[string]any{"text": text, "unfurl_links": false, "unfurl_media": false}
}

const (
	alertsPath = "/api/v2/alerts"
	// alertLifetime is how long an alert stays active unless it is renewed. With Alertmanager's own default of 5 minutes,
	// a problem would be announced as resolved soon after it has stopped the whole cluster.
	alertLifetime = time.Hour
	// testAlertLifetime outlasts Alertmanager's usual group_interval, or the test could end before anybody is told.
	testAlertLifetime = 6 * time.Minute
)

func (s Sender) postAlerts(ctx context.Context, address string, messages ...Message) error {
	endpoint, err := url.Parse(address)
	if err != nil {
		return err
	}
	if !strings.HasSuffix(endpoint.Path, alertsPath) {
		endpoint = endpoint.JoinPath(alertsPath)
	}
	alerts := []model.Alert{}
	for _, m := range messages {
		alerts = append(alerts, alertOf(m))
		// The severity is a label, so a warning that has become critical is another alert. The first alert must end.
		if m.Status == Updated && m.Incident.Severity == "critical" {
			warning := alertOf(m)
			warning.Labels["severity"] = "warning"
			warning.EndsAt = m.Time
			alerts = append(alerts, warning)
		}
	}
	return s.post(ctx, endpoint.String(), alerts)
}

func alertOf(m Message) model.Alert {
	incident := m.Incident
	alert := model.Alert{
		Labels: model.LabelSet{
			model.AlertNameLabel: model.LabelValue("stele-" + incident.FirstCheck()),
			"severity":           model.LabelValue(incident.Severity),
			"cluster":            model.LabelValue(m.ClusterID),
			"incident":           model.LabelValue(incident.ID),
		},
		Annotations: model.LabelSet{
			"summary": model.LabelValue(incident.Cause.Summary), "description": model.LabelValue(m.Text()),
		},
		StartsAt: incident.Started,
	}
	for label, value := range map[model.LabelName]string{"cluster_name": m.ClusterName, "application": incident.Cause.Application} {
		if value != "" {
			alert.Labels[label] = model.LabelValue(value)
		}
	}
	switch m.Status {
	case Ended:
		alert.EndsAt = incident.Ended
	case Test:
		alert.EndsAt = m.Time.Add(testAlertLifetime)
	case Opened, Updated:
		alert.EndsAt = m.Time.Add(alertLifetime)
	}
	return alert
}
