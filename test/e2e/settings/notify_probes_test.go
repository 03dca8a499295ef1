package settings

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness/virtual"
)

// watched makes the cluster check itself often. The other probes run without that.
const watched = "doctor.interval.ms=1000"

var notifyProbes = []probe{
	{"cluster.name=shop", "", 1, isCalledShop},
	{watched, "notify.heartbeat.url=http://n9:80", 2, contactsReceiverAfterALoss},
	{"notify.alertmanager.url=http://n9:80", watched, 2, contactsReceiverAfterALoss},
	{"notify.heartbeat.url=http://n9:80", watched, 2, contactsReceiverAfterALoss},
	{"notify.mail.url=smtp://n9:80?from=a@b.c&to=d@e.f", watched, 2, contactsReceiverAfterALoss},
	{"notify.slack.url=http://n9:80", watched, 2, contactsReceiverAfterALoss},
	{"notify.webhook.url=http://n9:80", watched, 2, contactsReceiverAfterALoss},
	{"notify.critical.only=webhook", watched + " notify.webhook.url=http://n9:80", 2, not(contactsReceiverAfterALoss)},
}

// contactsReceiverAfterALoss stops the follower of the only topic, which is a warning.
func contactsReceiverAfterALoss(c *cluster) bool {
	c.Kill(2)
	advance(15)
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.trace, func(line string) bool { return strings.Contains(line, "dial n9:80") })
}

func isCalledShop(c *cluster) bool {
	client, err := kgo.NewClient(kgo.SeedBrokers(virtual.Address(1)), kgo.Dialer(c.Network.Attach(0).Dial))
	c.Must(err)
	defer client.Close()
	diagnosis, err := report.Check(c.T.Context(), client, rules.Options{})
	c.Must(err)
	return diagnosis.ClusterName == "shop"
}
