package balancer

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// uptime tracks since when each broker has been up or down, as far as this controller has seen it.
type uptime struct {
	// lastChange is when a broker last went up or down, or else when this controller became active.
	lastChange time.Time
	brokers    map[int32]period
}

type period struct {
	up    bool
	since time.Time
	// failedToOpen is when the broker was last seen with a new replica that it could not open, or zero.
	failedToOpen time.Time
}

// retryOpenAfter is how long a broker that could not open a new replica gets no others, unless it restarts.
const retryOpenAfter = 10 * time.Minute

// observe notes the brokers that are registered or have replicas, and forgets all others.
func (u *uptime) observe(v *view) {
	up := map[int32]bool{}
	for id := range v.survey.replicas {
		up[id] = false
	}
	for id, b := range v.img.Brokers().All() {
		up[id] = b.Active()
	}
	maps.DeleteFunc(u.brokers, func(id int32, _ period) bool {
		_, present := up[id]
		return !present
	})
	for id, isUp := range up {
		if known, ok := u.brokers[id]; !ok || known.up != isUp {
			u.brokers[id] = period{up: isUp, since: v.now}
			u.lastChange = v.now
		}
	}
	u.noteFailuresToOpen(v)
}

// noteFailuresToOpen notes the brokers that have reported a new replica of the balancer as lost. One does so for a tiered
// topic if it has no remote storage. The move is cancelled, and the next plan would choose the same broker again.
func (u *uptime) noteFailuresToOpen(v *view) {
	for _, p := range v.survey.running {
		for _, id := range p.AddingReplicas {
			if dir, _ := p.Directory(id); dir == kafka.DirLost && p.BalancerMove() != "" {
				current := u.brokers[id]
				current.failedToOpen = v.now
				u.brokers[id] = current
			}
		}
	}
}

// downFor reports whether a broker has been down for at least that long.
func (u *uptime) downFor(id int32, now time.Time, d time.Duration) bool {
	p := u.brokers[id]
	return !p.up && now.Sub(p.since) >= d
}

// assessment says what the brokers allow the balancer to do.
type assessment struct {
	states map[int32]balance.BrokerState
	goals  balance.Goals
	// ready is false while no plan can be made.
	ready bool
	// waiting says what is held back and why, or is empty.
	waiting string
}

// trouble lists the brokers that limit what the balancer does, sorted by ID.
type trouble struct {
	// expected brokers are up and have not reported yet. silent ones should have done so by now.
	expected, silent []int32
	// failed brokers have replicas, are down, and no operator has said that they should be.
	failed []int32
	// away brokers are expected back: they are demoted, or have replicas and are down or in maintenance.
	away []int32
	// failingToOpen brokers have recently been unable to open a new replica.
	failingToOpen []int32
}

func (u *uptime) assess(v *view) assessment {
	a := assessment{states: map[int32]balance.BrokerState{}, ready: true}
	var t trouble
	for _, id := range slices.Sorted(maps.Keys(u.brokers)) {
		a.states[id] = u.classify(v, id, &t)
	}
	isOn := v.settings.Mode != extension.BalancerOff
	isOutage := isOutage(v, t.failed)
	if !isOn || isOutage {
		for id, state := range a.states {
			if state == balance.Gone {
				a.states[id] = balance.Unavailable
			}
		}
	}
	isDraining := slices.Contains(slices.Collect(maps.Values(a.states)), balance.Draining)
	const onlyUrgent = "so replicas move only off brokers that are being removed, are gone or lack disk space"
	switch {
	case !isOn && !isDraining:
		a.ready = false // there is nothing to plan, and nothing to wait for
	case len(t.expected) > 0:
		// A plan without them would put everything on the brokers that happen to have reported first.
		a.ready = false
		a.waiting = "the sizes of " + name(t.expected) + " have not arrived yet"
	case !isOn:
	case isOutage:
		a.waiting = "too many brokers are down (" + name(t.failed) + "), so replicas move only off brokers that are " +
			"being removed; start them, or remove those that will not return with `stele broker remove`"
	case len(t.silent) > 0:
		a.goals.RelieveDisks = true
		a.waiting = "no sizes arrive from " + name(t.silent) + ", as with Apache Kafka or a disk that hangs, " +
			onlyUrgent
	case len(t.away) > 0:
		// Evening out the others would be undone when they return.
		a.goals.RelieveDisks = true
		a.waiting = describeAbsence(v, t.away) + ", " + onlyUrgent
	default:
		a.goals = balance.Goals{RelieveDisks: true, Even: true, Traffic: v.settings.Mode == extension.BalancerContinuous}
	}
	if a.waiting == "" && len(t.failingToOpen) > 0 {
		a.waiting = name(t.failingToOpen) + " could not open a new replica, so none moves there for " +
			humanize.Duration(retryOpenAfter) + " or until a restart; the broker's log has the cause"
	}
	return a
}

// classify returns the state of a broker, and adds it to the lists of t that it belongs in.
func (u *uptime) classify(v *view, id int32, t *trouble) balance.BrokerState {
	b, registered := v.img.Broker(id)
	period := u.brokers[id]
	hasReplicas := v.survey.replicas[id] > 0
	isUnreported := period.up && v.samples[id] == nil
	if isUnreported && v.now.Sub(period.since) < v.maxSampleAge {
		t.expected = append(t.expected, id)
	} else if isUnreported {
		t.silent = append(t.silent, id)
	}
	if registered && b.Mode == extension.Draining {
		return balance.Draining
	}
	failsToOpen := v.now.Sub(period.failedToOpen) < retryOpenAfter
	if failsToOpen {
		t.failingToOpen = append(t.failingToOpen, id)
	}
	if registered && b.TakesMoves() && !isUnreported && !failsToOpen {
		return balance.Available
	}
	inMaintenance := registered && b.Mode == extension.Maintenance
	if hasReplicas && registered && !period.up && !inMaintenance {
		t.failed = append(t.failed, id)
	}
	if !inMaintenance && u.downFor(id, v.now, v.settings.GoneAfter) {
		return balance.Gone
	}
	// A broker that is only cordoned may stay so for ever, and the others are balanced without it.
	// One that is demoted gets its share when that ends, even if it is empty now.
	isDemoted := period.up && b.Demotion.InForce()
	if isDemoted || (hasReplicas && (!period.up || !b.ShouldLead())) {
		t.away = append(t.away, id)
	}
	return balance.Unavailable
}

// isOutage reports whether a third of the brokers or more than one whole rack has failed. They then probably have a
// common cause and will return, and the rest could not hold their replicas. One broker is never an outage, or the smallest
// clusters could not replace one.
func isOutage(v *view, failed []int32) bool {
	if len(failed) < 2 {
		return false
	}
	racksDown, racksUp := map[string]bool{}, map[string]bool{}
	for id, b := range v.img.Brokers().All() {
		if b.Active() {
			racksUp[rackOf(b)] = true
		} else if b.Rack != nil && slices.Contains(failed, id) {
			racksDown[*b.Rack] = true
		}
	}
	maps.DeleteFunc(racksDown, func(rack string, _ bool) bool { return racksUp[rack] })
	return 3*len(failed) >= v.img.Brokers().Len() || len(racksDown) > 1
}

// describeAbsence says of each of the brokers why it takes no part in balancing.
func describeAbsence(v *view, away []int32) string {
	byState := map[string][]int32{}
	for _, id := range away {
		state := "down"
		if b, registered := v.img.Broker(id); registered && b.Mode == extension.Maintenance {
			state = "in maintenance"
		} else if registered && b.Active() {
			state = "demoted"
		}
		byState[state] = append(byState[state], id)
	}
	var parts []string
	for _, state := range slices.Sorted(maps.Keys(byState)) {
		parts = append(parts, fmt.Sprintf("%s (%s)", name(byState[state]), state))
	}
	return "the cluster lacks " + strings.Join(parts, " and ")
}

// name returns "broker 1" or "brokers 1,2".
func name(ids []int32) string {
	if len(ids) == 1 {
		return fmt.Sprint("broker ", ids[0])
	}
	return "brokers " + humanize.IDs(ids)
}
