package config

import (
	"errors"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// notifyDefs are the settings of the checks that a cluster runs on itself, and of the notifications about them.
var notifyDefs = []Def{
	{Name: "cluster.name", Type: String, Default: new(""), Check: clusterName, Scope: ClusterWide, Doc: "Stele only: the name by which notifications, `stele status` and the console call the cluster. Without it they use the cluster ID."},
	{Name: "doctor.interval.ms", Type: Int, Default: new("20000"), Check: eitherOrBetween(0, 100, 600_000), Doc: "Stele only: time between the checks that the cluster runs on itself. A critical problem is reported after 4 checks, and a warning after 6. Give all brokers the same value. With 0, this broker never runs the checks and sends no notifications."},
	{Name: "notify.alertmanager.url", Type: Password, Check: httpURL, Scope: ClusterWide, Doc: "Stele only: base URL of a Prometheus Alertmanager that gets an alert for each problem, such as `http://alertmanager:9093`."},
	{Name: "notify.critical.only", Type: List, Default: new(""), Check: receiverList, Scope: ClusterWide, Doc: "Stele only: the receivers that get no warnings."},
	{Name: "notify.heartbeat.url", Type: Password, Check: httpURL, Scope: ClusterWide, Doc: "Stele only: URL that gets a GET request after each check, so that an outside service notices when the whole cluster is down."},
	{Name: "notify.mail.url", Type: Password, Check: mailURL, Scope: ClusterWide, Doc: "Stele only: SMTP server and addresses for a mail about each problem. A password is sent only over TLS."},
	{Name: "notify.slack.url", Type: Password, Check: httpURL, Scope: ClusterWide, Doc: "Stele only: URL of an incoming webhook of Slack, or of a service with the same format, that gets a message about each problem."},
	{Name: "notify.webhook.url", Type: Password, Check: httpURL, Scope: ClusterWide, Doc: "Stele only: URL to which each problem is posted as JSON."},
}

var clusterNameText = regexp.MustCompile(`^[\pL\pN ._-]{0,64}$`)

var clusterName = Check{"up to 64 letters, digits, spaces, dots, dashes and underscores", func(v any) bool {
	text, _ := v.(string)
	return clusterNameText.MatchString(text)
}}

// receiverName is a kind of receiver, such as "slack". A name and a dot may precede the kind, as in "payments.slack".
var receiverName = regexp.MustCompile(`^([a-z0-9][a-z0-9_-]{0,62}\.)?(alertmanager|heartbeat|mail|slack|webhook)$`)

// IsReceiver reports whether a receiver can have this name: a kind such as "slack", or a name such as "payments.slack".
func IsReceiver(receiver string) bool { return receiverName.MatchString(receiver) }

// ReceiverKind returns the kind of a receiver: "slack" for both "slack" and "payments.slack".
func ReceiverKind(receiver string) string { return receiver[strings.LastIndexByte(receiver, '.')+1:] }

// ReceiverSetting returns the name of the setting that has a receiver's URL.
func ReceiverSetting(receiver string) string { return "notify." + receiver + ".url" }

// NamesReceiver reports whether an item of an application's list `notify` selects a receiver. The item "payments" selects
// both "payments.mail" and "payments.slack".
func NamesReceiver(item, receiver string) bool {
	return item == receiver || item+"."+ReceiverKind(receiver) == receiver
}

func receiverOf(setting string) (receiver string, ok bool) {
	receiver = strings.TrimSuffix(strings.TrimPrefix(setting, "notify."), ".url")
	return receiver, IsReceiver(receiver) && setting == ReceiverSetting(receiver)
}

// ReceiverURLs returns the URL of each receiver that has one, by the receiver's name.
func (l Layers) ReceiverURLs() map[string]string {
	settings := slices.Concat(slices.Collect(maps.Keys(l.Broker)), slices.Collect(maps.Keys(l.Cluster)))
	if l.Static != nil {
		settings = append(settings, l.Static.GivenNames()...)
	}
	urls := map[string]string{}
	for _, setting := range settings {
		receiver, isReceiver := receiverOf(setting)
		if !isReceiver {
			continue
		}
		if address, _ := l.lookup(setting); strings.TrimSpace(address) != "" {
			urls[receiver] = strings.TrimSpace(address)
		}
	}
	return urls
}

var receiverList = Check{"[[NAME.]alertmanager, [NAME.]mail, [NAME.]slack, [NAME.]webhook]", func(v any) bool {
	receivers, _ := v.([]string)
	return !slices.ContainsFunc(receivers, func(r string) bool { return !IsReceiver(r) || ReceiverKind(r) == "heartbeat" })
}}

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
