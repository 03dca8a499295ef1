package cli

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

// The rules have their tests in package grouphealth. These check that a real node supplies their data.

func TestExplainCallsAConsumerWithAssignHealthy(t *testing.T) {
	t.Parallel()
	i := newIncident(t)
	i.commit(1, 0)
	i.explained(rules.FindingUnassigned, "start its consumers")
	i.commit(2, 0)
	i.commit(3, 0)
	i.explained(rules.FindingBehind, "is running, 7 records behind", "use assign()")
}

func (s *secured) open(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(s.n.Addr("OPEN").String()))...)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(client.Close)
	return client
}

func TestGroupProblemsOnARealNode(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ops := s.open(kgo.ClientID("cleanup"))
	adm := kadm.NewClient(ops)
	s.ok("", lines(10), "produce", "secret")
	at := func(offset int64) kadm.Offsets { return kadm.Offsets{"secret": {0: {Topic: "secret", At: offset}}} }

	// A consumer that resets to the end skips 5 deleted records and 2 others, and then commits.
	must(adm.CommitAllOffsets(ctx, "ann-jumps", at(3)))
	_, err := adm.DeleteRecords(ctx, at(8))
	must(err)
	member := s.open(kgo.ClientID("jumper"), kgo.ConsumerGroup("ann-jumps"), kgo.ConsumeTopics("secret"),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()), kgo.FetchMaxWait(50*time.Millisecond))
	harness.Eventually(t, time.Minute, 20*time.Millisecond, func() error {
		return missingIn(s.ok("", "", "events", "--kind", "offset-reset"), "consumer skipped ahead")
	})
	s.ok("", "one more\n", "produce", "secret")
	must(member.CommitRecords(ctx, member.PollFetches(ctx).Records()...))
	for _, out := range []string{s.ok("", "", "group", "explain", "ann-jumps"), s.run("", "", "doctor").out} {
		must(missingIn(out, "ann-jumps skipped 7 records in secret-0", "client cleanup at 127.0.0.1 (User:ANONYMOUS)"))
	}

	// The leader and the coordinator describe a position that has not moved.
	s.ok("", "waiting\n", "produce", "secret")
	brokers := func(id int32) kmsg.Requestor { return ops.Broker(int(id)) }
	x, err := report.Explain(ctx, ops, "ann-jumps", time.Hour)
	must(err)
	g := x.Facts()
	must(snapshot.ReadProgress(ctx, brokers, []*rules.Group{g}))
	p := &g.Positions[0]
	if p.TopicPartition != (kafka.TopicPartition{Topic: "secret"}) || p.Progress == nil || p.Progress.CommitsWithoutMember != 0 {
		t.Fatalf("got %+v, want the history of a member's commit in secret-0", p)
	}
	p.Progress.ChangedMs = time.Hour.Milliseconds()
	must(snapshot.ReadBacklogs(ctx, brokers, []*rules.Group{g}))
	if len(p.Ends) == 0 || p.Ends[len(p.Ends)-1].HighWatermark != 12 || p.Waiting.Offset != 11 {
		t.Errorf("got %+v, want the record at offset 11 to be waiting", p)
	}

	// Ann may describe the group, but neither its topic nor the cluster.
	annFile := s.client("SCRAM", "SASL_SSL", "server")
	ann := s.connect(annFile)
	asAnn := func(id int32) kmsg.Requestor { return ann.Broker(int(id)) }
	must(snapshot.ReadProgress(ctx, asAnn, []*rules.Group{g}))
	if p.Progress != nil {
		t.Errorf("ann sees %+v, want nothing about a topic that she may not describe", p.Progress)
	}
	req := call.GroupEvents.Request(call.None{})
	if resp, err := req.RequestWith(ctx, ann); err != nil || extension.TagCall.Get(&resp.UnknownTags) != nil {
		t.Errorf("got %+v and %v, want no events without DESCRIBE on the cluster", resp, err)
	}

	// The command that explain prints ends a denial.
	consume := []string{"consume", "ann", "--group", "forbidden", "--stop-at-end"}
	if r := s.run(annFile, "", consume...); r.status == 0 {
		t.Fatal("ann has consumed in a group without an ACL")
	}
	const grant = "acl add --allow-principal User:ann --operation read --group forbidden"
	must(missingIn(s.ok("", "", "group", "explain", "forbidden"), "User:ann may not read group forbidden", "stele "+grant))
	s.ok("", "", strings.Fields(grant)...)
	s.ok(annFile, "", consume...)
	if out := s.ok("", "", "group", "explain", "forbidden"); strings.Contains(out, "denied") {
		t.Errorf("want no denial after the grant, got\n%s", out)
	}
}

// connect returns a client with the settings of a properties file.
func (s *secured) connect(file string) *kgo.Client {
	e := &command.Env{CommandConfig: file}
	client, _, err := e.Connect(Commands().PersistentFlags())
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(client.Close)
	return client
}

func missingIn(text string, words ...string) error {
	for _, word := range words {
		if !strings.Contains(text, word) {
			return fmt.Errorf("%q is missing in\n%s", word, text)
		}
	}
	return nil
}

func TestTheBrokerMarksOnlyUsersWithoutAnyAccessAsUnauthorized(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	s.ok("", annPassword+"\n", "user", "create", "eve")
	ops := s.open()
	for user, want := range map[string]bool{"ann": false, "eve": true} {
		client := s.connect(s.client("SCRAM", "SASL_SSL", "server", login(user, annPassword)))
		harness.Eventually(t, time.Minute, 200*time.Millisecond, func() error {
			denied := client.ProduceSync(t.Context(), &kgo.Record{Topic: "secret"}).FirstErr()
			symptoms := history.ListSymptoms(t.Context(), ops)
			for _, y := range symptoms {
				if y.Principal == "User:"+user && y.Unauthorized == want {
					return nil
				}
			}
			return fmt.Errorf("got %+v after %w, want a symptom of %s with Unauthorized %v", symptoms, denied, user, want)
		})
	}
}
