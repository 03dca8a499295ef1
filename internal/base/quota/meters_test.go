package quota

import (
	"fmt"
	"testing"
	"time"
)

type ruleMap map[Entity]Limits

func (m ruleMap) QuotaLimits(e Entity) Limits { return m[e] }

var epoch = time.Unix(1000, 0)

func TestPrecedenceAndSharing(t *testing.T) {
	ann, app, each := Component{Exact, "ann"}, Component{Exact, "app"}, Component{Match: Default}
	levels := []struct {
		entity                           Entity
		sharedByClientIDs, sharedByUsers bool
	}{
		{entity: Entity{User: ann, ClientID: app}},
		{entity: Entity{User: ann, ClientID: each}},
		{entity: Entity{User: ann}, sharedByClientIDs: true},
		{entity: Entity{User: each, ClientID: app}},
		{entity: Entity{User: each, ClientID: each}},
		{entity: Entity{User: each}, sharedByClientIDs: true},
		{entity: Entity{ClientID: app}, sharedByUsers: true},
		{entity: Entity{ClientID: each}, sharedByUsers: true},
	}
	rules := ruleMap{}
	for _, level := range levels {
		rules[level.entity] = Limits{Produce: 100, Fetch: 100}
	}
	for _, level := range levels {
		q := ForClient(rules, Produce, "ann", "app")
		if q.Entity != level.entity {
			t.Fatalf("got the quota of %v, want that of %v", q.Entity, level.entity)
		}
		meters := NewMeters(time.Second)
		if delay := meters.Charge(epoch, &q, 300, 0, false); delay != 2*time.Second {
			t.Errorf("%v: delay %v", level.entity, delay)
		}
		throttled := func(kind Kind, user, id string) bool {
			other := ForClient(rules, kind, user, id)
			return other.Applies() && !meters.TryCharge(epoch, &other, 0)
		}
		if throttled(Produce, "ann", "other") != level.sharedByClientIDs ||
			throttled(Produce, "bob", "app") != level.sharedByUsers || throttled(Fetch, "ann", "app") {
			t.Errorf("%v is shared by the wrong clients", level.entity)
		}
		rules[level.entity] = Limits{Fetch: 100} // a quota of another kind does not hide the next level
	}
	if q := ForClient(rules, Produce, "ann", "app"); q.Applies() {
		t.Errorf("%+v", q)
	}
}

func TestRotatingClientIDsNeitherGrowStateNorEraseDebt(t *testing.T) {
	rules, meters := ruleMap{{ClientID: Component{Match: Default}}: {Produce: 100}}, NewMeters(time.Second)
	debtor := ForClient(rules, Produce, "", "debtor")
	meters.Charge(epoch, &debtor, 1100, 0, false)
	for i := range 3 * MaxMeters {
		q := ForClient(rules, Produce, "", fmt.Sprint(i))
		meters.Charge(epoch, &q, 10, 0, false)
	}
	if _, delay := meters.Balance(epoch, &debtor); meters.Len() > MaxMeters || delay != 10*time.Second {
		t.Errorf("%d meters, delay %v", meters.Len(), delay)
	}
}

func TestChargingDoesNotAllocate(t *testing.T) {
	var rules Rules = ruleMap{{ClientID: Component{Match: Default}}: {Produce: 100}}
	meters := NewMeters(time.Second)
	if n := testing.AllocsPerRun(100, func() {
		q := ForClient(rules, Produce, "ann", "app")
		meters.Charge(epoch, &q, 10, 0, false)
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestNewConnectionWaitsOnlyForAnotherNewConnection(t *testing.T) {
	q, meters := Quota{Kind: Produce, Limit: 100}, NewMeters(time.Second)
	meters.Charge(epoch, &q, 1100, 0, false)
	if delay := meters.FirstDelay(epoch, &q); delay != 0 {
		t.Errorf("delay %v behind an established connection", delay)
	}
	meters.Charge(epoch, &q, 100, 0, true)
	if delay := meters.FirstDelay(epoch.Add(time.Second), &q); delay != 10*time.Second {
		t.Errorf("delay %v behind a new connection", delay)
	}
}
