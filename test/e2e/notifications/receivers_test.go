//go:build interop

package notifications

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

// receivers is an Alertmanager and an SMTP server, which all clusters of a test share.
type receivers struct {
	dir                           string
	alertmanager, startTLS, smtps string // addresses

	mu     sync.Mutex
	alerts map[string][]message // what Alertmanager has passed on, by cluster
}

// message is a notification as a person gets it.
type message struct {
	isEnd bool
	text  string
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func startReceivers(t *testing.T) *receivers {
	r := &receivers{
		dir: t.TempDir(), alerts: map[string][]message{},
		alertmanager: harness.FreeAddr(t), startTLS: harness.FreeAddr(t), smtps: harness.FreeAddr(t),
	}
	pager := httptest.NewServer(http.HandlerFunc(r.page))
	t.Cleanup(pager.Close)
	ca := pki.NewCA("mail")
	for name, content := range map[string][]byte{
		"ca.pem": ca.CertificatePEM(), "smtp.pem": ca.Issue("smtp", "127.0.0.1").PEM(),
		"alertmanager.yml": fmt.Appendf(nil, "route: {receiver: pager, group_by: ['...'], group_wait: 1s, group_interval: 2s}\n"+
			"receivers: [{name: pager, webhook_configs: [{url: '%s'}]}]\n", pager.URL),
	} {
		check(t, os.WriteFile(r.path(name), content, 0o600))
	}
	r.start(t, r.alertmanager, "prometheus-alertmanager", "--config.file", r.path("alertmanager.yml"),
		"--storage.path", r.path("alerts"), "--web.listen-address", r.alertmanager, "--cluster.listen-address=")
	port := func(address string) string { return strings.TrimPrefix(address, "127.0.0.1:") }
	r.start(t, r.smtps, "/usr/bin/python3", "smtp_server.py", r.path("mail"), r.path("smtp.pem"), port(r.startTLS), port(r.smtps))
	return r
}

func (r *receivers) path(name string) string { return filepath.Join(r.dir, name) }

func (r *receivers) start(t *testing.T, address, program string, args ...string) {
	process, err := harness.StartProcess(exec.Command(program, args...), r.path("log"))
	check(t, err)
	t.Cleanup(process.Kill)
	err = process.Await(t.Context(), 100*time.Millisecond, func() error {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	if err != nil {
		log, _ := os.ReadFile(r.path("log"))
		t.Fatalf("%s did not start: %v\n%s", program, err, log)
	}
}

// page receives a notification of Alertmanager.
func (r *receivers) page(w http.ResponseWriter, req *http.Request) {
	var body struct {
		Status                          string
		CommonLabels, CommonAnnotations map[string]string
	}
	if err := json.NewDecoder(req.Body).Decode(&body); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if body.CommonLabels["alertname"] == "stele-test" {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	cluster := body.CommonLabels["cluster"]
	text := body.CommonAnnotations["summary"] + "\n" + body.CommonAnnotations["description"]
	r.alerts[cluster] = append(r.alerts[cluster], message{body.Status == "resolved", text})
}

// messages returns what has arrived about a cluster, except tests and disk forecasts, by receiver.
func (r *receivers) messages(t *testing.T, cluster string) map[string][]message {
	var mails []message
	files, err := filepath.Glob(r.path("mail/new/*")) // their names start with the time
	check(t, err)
	for _, file := range files {
		data, err := os.ReadFile(file)
		check(t, err)
		letter, err := mail.ReadMessage(bytes.NewReader(data))
		check(t, err)
		subject, err := new(mime.WordDecoder).DecodeHeader(letter.Header.Get("Subject"))
		check(t, err)
		body, err := io.ReadAll(quotedprintable.NewReader(letter.Body))
		check(t, err)
		title, isOfCluster := strings.CutPrefix(subject, "[Stele "+cluster+"] ")
		if isOfCluster && !strings.HasPrefix(title, "TEST") {
			mails = append(mails, message{strings.HasPrefix(title, "ENDED"), title + "\n" + string(body)})
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	alerts := slices.Clone(r.alerts[cluster])
	return map[string][]message{
		"mail":         slices.DeleteFunc(mails, message.isDiskForecast),
		"alertmanager": slices.DeleteFunc(alerts, message.isDiskForecast),
	}
}

// isDiskForecast reports whether the message says that a disk is filling up. The clusters share the host's disk with
// other programs, such as a compiler, so this warning can be correct without any outage of the test.
func (m message) isDiskForecast() bool {
	title, _, _ := strings.Cut(m.text, "\n")
	return strings.Contains(title, " will be full in about ") || strings.Contains(title, " has been filling up")
}
