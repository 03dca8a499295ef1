package controller

import (
	"testing"
	"time"
)

// linkTimeout is the default silence after which a link counts as broken.
const linkTimeout = 4500 * time.Millisecond

// heartbeatWithSilence sends a heartbeat of a broker, which reports that it has not heard from the silent brokers for d.
func (k ward) heartbeatWithSilence(from int32, d time.Duration, silent ...int32) {
	var reports []Silence
	for _, id := range silent {
		reports = append(reports, Silence{Broker: id, Epoch: k.broker(id).Epoch, For: d})
	}
	k.c.ReportSilence(k.now, from, k.broker(from).Epoch, reports)
	k.unfence(from)
}

// runWithoutSilence passes time, during which the given brokers send heartbeats that report nobody.
func (k ward) runWithoutSilence(d time.Duration, running ...int32) {
	for _, id := range running {
		k.heartbeatWithSilence(id, 0)
	}
	k.pass(d, running...)
}

func TestTheSilentEndOfABrokenLinkIsDemotedAfterTheTimeout(t *testing.T) {
	t.Parallel()
	k := newWard(t)
	k.runWithoutSilence(time.Minute, 1, 2, 3)
	k.heartbeatWithSilence(1, linkTimeout-1, 2)
	k.want("demotion before the timeout", k.broker(2).Demotion.InForce(), "false")
	k.heartbeatWithSilence(1, linkTimeout, 2)
	k.want("demotion at the timeout", k.broker(2).Demotion, "{unreachable 30000}")
}

// Broker 2 hangs until its session expires, and continues at once. Broker 1 has not seen that yet, and repeats its report.
func TestAnOutageThatHasEndedIsNotTakenForABrokenLink(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		duringOutage func(k ward)
		want         string
	}{
		"it causes no demotion": {func(ward) {}, "0s"},
		"it is no relapse":      {func(k ward) { k.heartbeatWithSilence(1, linkTimeout, 2) }, "30s"},
	} {
		k := newWard(t)
		k.runWithoutSilence(time.Minute, 1, 2, 3)
		k.runWithoutSilence(linkTimeout, 1, 3)
		c.duringOutage(k)
		k.runWithoutSilence(linkTimeout, 1, 3)
		k.want(name+": fenced after its session", k.broker(2).Fenced, "true")

		k.heartbeatWithSilence(2, 0)
		k.heartbeatWithSilence(1, 2*linkTimeout, 2)
		k.want(name+": healthy period", k.broker(2).Demotion.HealthyPeriod(), c.want)
	}
}

// Broker 2 has heard nobody while it was cut off, and says so in its first heartbeats afterwards.
func TestABrokerThatReturnsDemotesNobodyForTheSilenceOfItsOwnOutage(t *testing.T) {
	t.Parallel()
	k := newWard(t)
	k.runWithoutSilence(time.Minute, 1, 2, 3)
	k.runWithoutSilence(3*linkTimeout, 1, 3)
	k.want("fenced after its session", k.broker(2).Fenced, "true")
	k.heartbeatWithSilence(2, 3*linkTimeout, 1)
	k.heartbeatWithSilence(2, 3*linkTimeout, 1)
	k.want("demotion of the broker that was reported", k.broker(1).Demotion.InForce(), "false")
	k.want("demotion of the broker that has returned", k.broker(2).Demotion.InForce(), "false")
}

// The outage is too short for a fencing. Broker 1 reports it first, and broker 2 afterwards.
func TestAShortOutageCostsOnlyTheBrokerThatWasCutOffItsLeaderships(t *testing.T) {
	t.Parallel()
	k := newWard(t)
	k.runWithoutSilence(time.Minute, 1, 2, 3)
	k.runWithoutSilence(linkTimeout, 1, 3)
	k.heartbeatWithSilence(1, linkTimeout, 2)
	k.heartbeatWithSilence(1, 0)
	k.heartbeatWithSilence(2, linkTimeout, 1)
	k.want("demotion of the healthy broker", k.broker(1).Demotion.InForce(), "false")
	k.want("demotion of the broker that was cut off", k.broker(2).Demotion, "{unreachable 30000}")
}

func TestALinkThatStaysBrokenAfterAnOutageCausesADemotion(t *testing.T) {
	t.Parallel()
	k := newWard(t)
	k.runWithoutSilence(time.Minute, 1, 2, 3)
	k.runWithoutSilence(2*linkTimeout, 1, 3)
	k.runWithoutSilence(linkTimeout, 1, 2, 3)
	k.heartbeatWithSilence(1, linkTimeout, 2)
	k.want("demotion", k.broker(2).Demotion, "{unreachable 30000}")
}

// The link to the node of the new active controller is broken, so broker 2 sends that controller no heartbeat.
func TestABrokerThatANewControllerHasNeverHeardFromIsDemotedForItsLink(t *testing.T) {
	t.Parallel()
	k := newWard(t)
	k.runWithoutSilence(time.Minute, 1, 2, 3)
	k.failover()
	k.runWithoutSilence(linkTimeout, 1, 3)
	k.heartbeatWithSilence(1, linkTimeout, 2)
	k.want("demotion", k.broker(2).Demotion, "{unreachable 30000}")
}
