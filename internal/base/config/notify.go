package config

import (
	"errors"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// notifyDefs are the settings of the checks that a cluster runs on itself, and of the notifications about them.
var notifyDefs = []Def{
	{Name: "doctor.interval.ms", Type: Int, Default: new("20000"), Check: eitherOrBetween(0, 100, 600_000), Doc: "Stele only: time between the checks that the cluster runs on itself. A critical problem is reported after 4 checks, and a warning after 6. Give all brokers the same value. With 0, this broker never runs the checks and sends no notifications."},
	{Name: "notify.alertmanager.url", Type: Password, Check: httpURL, Scope: ClusterWide, Doc: "Stele only: base URL of a Prometheus Alertmanager that gets an alert for each problem, such as `http://alertmanager:9093`."},
	{Name: "notify.critical.only", Type: List, Default: new(""), Check: oneOf("alertmanager", "mail", "slack", "webhook"), Scope: ClusterWide, Doc: "Stele only: the receivers that get no warnings."},
	{Name: "notify.heartbeat.url", Type: Password, Check: httpURL, Scope: ClusterWide, Doc: "Stele only: URL that gets a GET request after each check, so that an outside service notices when the whole cluster is down."},
	{Name: "notify.mail.url", Type: Password, Check: mailURL, Scope: ClusterWide, Doc: "Stele only: SMTP server and addresses for a mail about each problem. A password is sent only over TLS."},
	{Name: "notify.slack.url", Type: Password, Check: httpURL, Scope: ClusterWide, Doc: "Stele only: URL of an incoming webhook of Slack, or of a service with the same format, that gets a message about each problem."},
	{Name: "notify.webhook.url", Type: Password, Check: httpURL, Scope: ClusterWide, Doc: "Stele only: URL to which each problem is posted as JSON."},
}

var mailURL = Check{"smtp[s]://[USER:PASSWORD@]HOST[:PORT]?from=ADDRESS&to=ADDRESS,...", func(v any) bool {
	text, _ := v.(string)
	_, err := ParseMailURL(text)
	return text == "" || err == nil
}}

// Mail is the content of notify.mail.url.
type Mail struct {
	Host string
	Port int
	// ImplicitTLS is set for smtps://. With smtp://, the connection is upgraded with STARTTLS unless NoStartTLS is set.
	ImplicitTLS, NoStartTLS bool
	User, Password          string
	From                    string
	To                      []string
}

var mailAddress = regexp.MustCompile(`^[^\s@<>,]+@[^\s@<>,]+$`)

// ParseMailURL parses notify.mail.url. An error never quotes the URL, which can contain a password.
func ParseMailURL(text string) (Mail, error) {
	u, err := url.Parse(text)
	if err != nil {
		return Mail{}, errors.New("it is not a URL; in a password, write %23 for #, %25 for %, %2F for / and %3F for ?")
	}
	defaultPort, isMail := map[string]int{"smtp": 587, "smtps": 465}[u.Scheme]
	if !isMail || u.Hostname() == "" {
		return Mail{}, errors.New("it must start with smtp://HOST or smtps://HOST")
	}
	m := Mail{Host: u.Hostname(), Port: defaultPort, ImplicitTLS: u.Scheme == "smtps", User: u.User.Username()}
	m.Password, _ = u.User.Password()
	if u.Port() != "" {
		port, err := strconv.ParseUint(u.Port(), 10, 16)
		if err != nil || port == 0 {
			return Mail{}, errors.New("its port must be from 1 to 65535")
		}
		m.Port = int(port)
	}
	// In a query, + means a space. That would break an address such as ops+stele@example.com.
	query, err := url.ParseQuery(strings.ReplaceAll(u.RawQuery, "+", "%2B"))
	if err != nil {
		return Mail{}, errors.New("its parameters must be separated by &, and its addresses by commas")
	}
	m.From = query.Get("from")
	m.To = SplitList(strings.Join(query["to"], ","))
	m.NoStartTLS = query.Get("starttls") == "false"
	for name := range query {
		isKnown := name == "from" || name == "to" || (name == "starttls" && m.NoStartTLS)
		if !isKnown {
			return Mail{}, errors.New("its only parameters are from, to and starttls=false")
		}
	}
	isInvalid := func(address string) bool { return !mailAddress.MatchString(address) }
	if isInvalid(m.From) || len(m.To) == 0 || slices.ContainsFunc(m.To, isInvalid) {
		return Mail{}, errors.New("it must end with addresses, such as ?from=stele@example.com&to=ops@example.com")
	}
	if m.NoStartTLS && (m.User != "" || m.ImplicitTLS) {
		return Mail{}, errors.New("starttls=false is only for smtp:// without a login")
	}
	return m, nil
}
