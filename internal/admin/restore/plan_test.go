package restore

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

func TestTopicsAreChosenFromThePoint(t *testing.T) {
	type definitions = []tier.TopicDefinition
	orders := tier.TopicDefinition{Name: "orders", ID: kafka.UUID{1}, Partitions: 2, ReplicationFactor: 3, BackedUp: true}
	grown, recreated, tiered := orders, orders, orders
	grown.Partitions, grown.ReplicationFactor = 4, 1
	recreated.ID = kafka.UUID{2}
	leftOut := orders
	leftOut.BackedUp = false
	tiered.Configs = map[string]string{"remote.storage.enable": "true"}

	named, replacing := Options{Topics: []string{"orders"}}, Options{Topics: []string{"orders"}, Replace: true}

	// want is a part of the error, or has the ID in the backup, the partitions and the replicas.
	for name, c := range map[string]struct {
		atPoint       tier.TopicDefinition
		withoutBackup bool
		stored        definitions
		options       Options
		existing      byte   // the ID of the cluster's topic orders, or 0
		unfinished    string // the point from which that topic is being restored
		want          string
	}{
		"a topic without records is empty": {atPoint: leftOut, want: "1 2x3 empty"},
		"a backup is downloaded":           {atPoint: orders, want: "1 2x3 downloaded"},
		"a remote log is continued":        {atPoint: tiered, want: "1 2x3 tiered"},
		"later changes are left out":       {atPoint: orders, stored: definitions{grown, recreated}, want: "1 2x3"},
		"without backup they count":        {atPoint: tiered, withoutBackup: true, stored: definitions{grown}, want: "1 4x3"},
		"the option decides the replicas":  {atPoint: orders, options: Options{ReplicationFactor: 2}, want: "1 2x2"},
		"a named topic needs records":      {atPoint: leftOut, options: named, want: "no records of a topic"},
		"another topic has the name":       {atPoint: orders, existing: 9, want: "delete it first"},
		"nothing is replaced unasked":      {atPoint: orders, options: named, existing: 1, want: "pass --replace"},
		"a replacement stays tiered":       {atPoint: tiered, options: replacing, existing: 1, want: "downloaded map[remote"},
		"a restore can be continued":       {atPoint: orders, existing: 1, unfinished: "0-7", want: "exists=true"},
		"two points are never mixed":       {atPoint: orders, existing: 1, unfinished: "0-6", want: "is unfinished"},
		"a rehearsal downloads a remote log": {
			atPoint: tiered, options: Options{Rehearse: true}, want: "downloaded map[cleanup.policy:delete]",
		},
	} {
		r := &Restore{
			o: c.options, stored: c.stored, Point: tier.PointInfo{ID: "0-7", WithoutBackup: c.withoutBackup},
			point: &tier.Point{Metadata: tier.Snapshot{Topics: definitions{c.atPoint}}},
		}
		if c.existing != 0 {
			r.existing = kadm.TopicDetails{"orders": {ID: kadm.TopicID{c.existing}}}
		}
		if c.unfinished != "" {
			r.unfinished = map[string]extension.UnfinishedTopic{"orders": {Source: orders.ID, Point: c.unfinished}}
		}
		err := r.chooseTopics(t.Context())
		got := fmt.Sprint(err)
		if err == nil {
			got = describeTopic(r.Topics[0])
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func describeTopic(t *RestoredTopic) string {
	records := "empty"
	if t.Tiered {
		records = "tiered"
	} else if t.Downloaded {
		records = "downloaded"
	}
	return fmt.Sprintf("%d %dx%d %s %v exists=%t", t.definition.ID[0], len(t.Partitions), t.ReplicationFactor, records,
		t.configs, t.Exists)
}

var bankTopics = []tier.TopicDefinition{
	{Name: "transfers", ID: kafka.UUID{1}, Partitions: 1, BackedUp: true},
	{Name: "ledger", ID: kafka.UUID{2}, Partitions: 1, BackedUp: true},
}

// bankRestore returns a restore of partitions that end at offset 100 in leader epoch 4. The group bank has the offset
// committed in transfers, and writes to ledger in transactions.
func bankRestore(o Options, committed offset) *Restore {
	r := &Restore{o: o, coordinators: newCoordinators(bankTopics), Doubts: map[string][]string{}, existing: kadm.TopicDetails{}}
	r.point = &tier.Point{}
	for _, d := range bankTopics {
		r.existing[d.Name] = kadm.TopicDetail{ID: kadm.TopicID(d.ID)}
		if o.selects(d.Name) {
			topic := r.newTopic(d)
			topic.Partitions[0] = RestoredPartition{End: 100, lastEpoch: 4, Exact: topic.HasRecords()}
			r.Topics = append(r.Topics, topic)
		}
	}
	committed.group, committed.Topic, committed.exact = "bank", "transfers", true
	r.coordinators.addOffset(committed)
	addTo(r.coordinators.producers, "bank", 7)
	addTo(r.coordinators.outputs, 7, "ledger")
	return r
}

func TestCommittedOffsetsStayWithinTheRestoredLog(t *testing.T) {
	acknowledged := []share.Range{{First: 95, Last: 104, State: share.Acknowledged}, {First: 105, Last: 110}}
	for name, c := range map[string]struct {
		committed offset
		want      string // empty if the offset is left out
	}{
		"within the log":               {offset{at: 99, leaderEpoch: 3}, "99 in epoch 3"},
		"at the end, in a lost epoch":  {offset{at: 100, leaderEpoch: 5}, "100 in epoch 4"},
		"at the end, without an epoch": {offset{at: 100, leaderEpoch: -1}, "100 in epoch -1"},
		"beyond the end":               {offset{at: 101, leaderEpoch: 5}, "100 in epoch 4, lowered from 101"},
		"acknowledged beyond the end":  {offset{at: 90, deliveries: acknowledged}, "90 in epoch 0, 95-99"},
		"negative":                     {offset{at: -1}, ""},
		"of an unknown partition":      {offset{Partition: 2}, ""},
	} {
		r := bankRestore(Options{}, c.committed)
		err := r.chooseOffsets(nil)
		got := ""
		for _, o := range r.offsets["bank"] {
			got = fmt.Sprintf("%d in epoch %d", o.at, o.leaderEpoch)
			for _, d := range o.deliveries {
				got += fmt.Sprintf(", %d-%d", d.First, d.Last)
			}
		}
		if len(r.Lowered) > 0 {
			got += fmt.Sprint(", lowered from ", r.Lowered[0].From)
		}
		if got != c.want || err != nil {
			t.Errorf("%s: got %q (%v), want %q", name, got, err, c.want)
		}
	}
}

func TestAGroupIsNamedUnlessItsInputAndOutputGoBackTogether(t *testing.T) {
	ledgerAndBank := Options{Topics: []string{"ledger"}, Groups: []string{"bank"}}
	for name, c := range map[string]struct {
		options           Options
		atPoint, logStart int64
		want              string
	}{
		"the whole cluster":         {want: "[]"},
		"both topics":               {options: Options{Topics: []string{"ledger", "transfers"}}, want: "[]"},
		"the output and the group":  {options: ledgerAndBank, want: "[]"},
		"only the output":           {options: Options{Topics: []string{"ledger"}}, want: "writes to ledger, and will not"},
		"only the input":            {options: Options{Topics: []string{"transfers"}}, want: "ledger, which is not restored"},
		"the input has expired":     {options: ledgerAndBank, logStart: 1, want: "transfers no longer has"},
		"the group began later":     {options: ledgerAndBank, atPoint: -1, want: "auto.offset.reset"},
		"the output has no records": {options: Options{WithoutRecords: []string{"ledger"}}, want: "it writes to ledger"},
		"the input has no records":  {options: Options{WithoutRecords: []string{"transfers"}}, want: "it reads transfers"},
	} {
		r := bankRestore(c.options, offset{at: c.atPoint})
		now := []groups.PartitionLag{{Topic: "transfers", CommittedOffset: 500, LogStart: c.logStart}}
		err := r.chooseOffsets([]groups.GroupLag{{Group: "bank", Partitions: now}})
		if got := fmt.Sprint(r.Doubts["bank"]); err != nil || !strings.Contains(got, c.want) {
			t.Errorf("%s: got the doubts %s (%v), want %q", name, got, err, c.want)
		}
	}
}

func TestATimeSelectsTheLastCompletePointThatCoversIt(t *testing.T) {
	points := []tier.PointInfo{
		{ID: "0-1", Time: 100, UnchangedUntil: 100, IntervalMs: 10, Complete: true},
		{ID: "0-2", Time: 108, UnchangedUntil: 200, IntervalMs: 10, Complete: true},
		{ID: "0-3", Time: 208, UnchangedUntil: 208, IntervalMs: 10},
		{ID: "0-4", Time: 300, UnchangedUntil: 300, IntervalMs: 10, Complete: true},
	}
	for until, want := range map[int64]string{100: "0-1", 107: "0-1", 108: "0-2", 210: "0-2", 310: "0-4"} {
		if got, err := pointUntil(points, until); got != want {
			t.Errorf("time %d selects %q (%v), want %s", until, got, err, want)
		}
	}
	for until, want := range map[int64]string{99: "--until 0-1", 211: "--until 0-3 for the incomplete", 311: "--until 0-4"} {
		if got, err := pointUntil(points, until); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("time %d selects %q (%v), want an error that offers %s", until, got, err, want)
		}
	}
}

func TestAShorterDefaultRetentionDoesNotDeleteRestoredRecords(t *testing.T) {
	for name, c := range map[string]struct {
		oldDefault            int64
		newDefault, own, want string
	}{
		"the new default is shorter":    {oldDefault: 2000, newDefault: "1000", want: "2000"},
		"the old default was unlimited": {oldDefault: -1, newDefault: "1000", want: "-1"},
		"the defaults are equal":        {oldDefault: 1000, newDefault: "1000"},
		"the new default is unlimited":  {oldDefault: 2000, newDefault: "-1"},
		"the topic has its own setting": {oldDefault: 2000, newDefault: "1000", own: "5", want: "5"},
	} {
		topic := &RestoredTopic{configs: map[string]string{}}
		if c.own != "" {
			topic.configs["retention.ms"] = c.own
		}
		defaults := config.Layers{Cluster: map[string]string{"log.retention.ms": c.newDefault}}.Topic(nil)
		topic.inherit(config.TopicRetentionMs, c.oldDefault, defaults)
		if got := topic.configs["retention.ms"]; got != c.want {
			t.Errorf("%s: the topic gets retention.ms=%q, want %q", name, got, c.want)
		}
	}
}

func TestAnIncompletePointIsALossOnlyForTheTopicsThatItLacks(t *testing.T) {
	lacking := kafka.TopicIDPartition{TopicID: bankTopics[1].ID}
	point := &tier.Point{Metadata: tier.Snapshot{Topics: bankTopics}, Lacks: []kafka.TopicIDPartition{lacking}}
	for topic, wantExact := range map[string]bool{"transfers": true, "ledger": false} {
		r := bankRestore(Options{Topics: []string{topic}}, offset{})
		r.point, r.lacks = point, set[kafka.TopicIDPartition]{lacking: true}
		r.noteLosses(r.Topics[0])
		if mayRun := len(r.Damaged()) == 0; r.isExactAt(point) != wantExact || mayRun != wantExact {
			t.Errorf("%s: the point is exact: %t, with the losses %v; want %t", topic, r.isExactAt(point), r.Losses, wantExact)
		}
	}
}

func TestARestoredTopicIsNotCalledLeftOutBecauseAnotherHasItsName(t *testing.T) {
	atPoint := tier.TopicDefinition{Name: "invoices", ID: kafka.UUID{1}}
	r := &Restore{stored: []tier.TopicDefinition{{Name: "invoices", ID: kafka.UUID{2}}}}
	r.noteLeftOut(map[string]tier.TopicDefinition{"invoices": atPoint})
	if got := fmt.Sprint(r.Warnings); strings.Contains(got, "leaves out") || !strings.Contains(got, "--topic-id") {
		t.Errorf("got the warnings %s, want only how to read the other topic", got)
	}
}

func TestAGroupWithoutTransactionsMayRepeatWhatItHadNotCommitted(t *testing.T) {
	for _, c := range []struct {
		committed                  int64
		isTransactional, wantDoubt bool
	}{
		{committed: 98, wantDoubt: true},
		{committed: 98, isTransactional: true},
		{committed: 100},
	} {
		r := bankRestore(Options{Topics: []string{"ledger"}, Groups: []string{"bank"}, Replace: true}, offset{at: c.committed})
		r.point.SetPosition(kafka.TopicIDPartition{TopicID: bankTopics[0].ID}, tier.Position{End: 100})
		if !c.isTransactional {
			clear(r.coordinators.producers)
		}
		if err := r.chooseOffsets(nil); err != nil {
			t.Fatal(err)
		}
		got := strings.Join(r.Doubts["bank"], "; ")
		if c.wantDoubt && !strings.Contains(got, "up to 2 records") {
			t.Errorf("%+v: got the doubts %q, want one about 2 records", c, got)
		}
		if !c.wantDoubt && got != "" {
			t.Errorf("%+v: got the doubts %q, want none", c, got)
		}
	}
}
