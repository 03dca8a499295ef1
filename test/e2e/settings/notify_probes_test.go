package settings

import (
	"slices"
	"strings"
)

// watched makes the cluster check itself often. The other probes run without that.
const watched = "doctor.interval.ms=1000"

var notifyProbes = []probe{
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
