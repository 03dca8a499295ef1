package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/test/harness"
)

// A fix is a command that a finding prints, and that changes the cluster.
type fix struct {
	// rule is the function of package rules that returns the finding. command is the subcommand of stele, such as
	// "config set". Both must be string literals, because TestEveryChangingCommandIsRunByATest reads the source.
	rule, command string
	check         string

	// later, unless it is nil, makes each snapshot look as it would after the minutes or hours that the finding needs.
	later func(*rules.Snapshot)
	// movesAnyReplica is set if the finding concerns whole brokers, so that the bystander's replicas may move too.
	movesAnyReplica bool
	// mayRemain has the checks that still report the incident after its repair.
	mayRemain []string
}

// confirming defines a shell function that stands for an operator who answers yes if a command asks.
const confirming = `stele() {
	command stele "$@" 2> errors && return
	cat errors >&2
	grep -q 'no terminal to ask in' errors && command stele "$@" --yes
}
`

// repairs waits for a finding, runs its command as it is printed, and returns the output. The cluster must then become
// healthy, and the bystanders must be as addBystanders has left them.
func (c *cluster) repairs(f fix) string {
	c.t.Helper()
	if c.bystanders == nil {
		c.t.Fatal("the cluster has no bystanders, want a call of addBystanders before the fault")
	}
	command := c.awaitCommand(f)
	out, err := c.paste(confirming + command)
	c.must(err)

	c.eventually(func() error {
		report, err := c.report(f.later)
		if err != nil {
			return err
		}
		report.Findings = slices.DeleteFunc(report.Findings, func(found rules.Finding) bool {
			return slices.Contains(f.mayRemain, found.Check)
		})
		return harness.Expect(report.Healthy(), "want a healthy cluster after `%s`, got %v, and unchecked %v", command,
			report.Findings, report.Unchecked)
	})

	after := c.readBystanders()
	if f.movesAnyReplica {
		c.bystanders.replicas = after.replicas
	}
	if after != *c.bystanders {
		c.t.Fatalf("`%s` has changed the bystanders to\n%+v\nwant\n%+v", command, after, *c.bystanders)
	}
	return out
}

// awaitCommand waits until doctor prints a fix, and returns the whole command line.
func (c *cluster) awaitCommand(f fix) (command string) {
	c.t.Helper()
	c.eventually(func() error {
		report, err := c.report(f.later)
		if err != nil {
			return err
		}
		for _, found := range report.Findings {
			if found.Check == f.check && strings.Contains(found.Fix, " "+f.command) {
				command = found.Fix
				return nil
			}
		}
		return fmt.Errorf("want a finding %s with the command %q, got %v", f.check, f.command, report.Findings)
	})
	return command
}

// report runs doctor once. Its commands name the bootstrap servers. For later, see fix.later.
func (c *cluster) report(later func(*rules.Snapshot)) (report rules.Report, err error) {
	if later == nil {
		out, failure := c.try("stele doctor --output json") // it also fails whenever it has findings
		if err := json.Unmarshal([]byte(out), &report); err != nil {
			return report, errors.Join(failure, err)
		}
		return report, nil
	}
	s, err := snapshot.Collect(c.t.Context(), c.connect(), rules.Options{})
	if err != nil {
		return report, err
	}
	later(s)
	report = s.Diagnose()
	for i, found := range report.Findings {
		report.Findings[i].Fix = c.withBootstrap(found.Fix)
	}
	return report, nil
}

const (
	// bystander is the name of a topic, a group and a user that no finding concerns.
	bystander = "bystander"
	// restricted is the only topic whose ACLs a test or a fix may change.
	restricted = "restricted"
)

// withACLs adds the settings that addBystanders needs. The ACLs do not restrict the nodes or the test's clients.
func withACLs(settings ...string) []string {
	return append(settings, "authorizer.class.name="+config.StandardAuthorizer, "super.users=User:ANONYMOUS")
}

// bystanderState is what no fix may change, as text.
type bystanderState struct {
	records, settings, replicas string // of the topic; the settings include those that it inherits
	committed                   string // by the group
	acls, quotas                string // of the whole cluster
}

// addBystanders creates a topic with records, a group that has read some of them, an ACL and a quota.
func (c *cluster) addBystanders() {
	c.t.Helper()
	c.sh(fmt.Sprint("stele topic create bystander --config min.insync.replicas=1 --replication-factor ", min(len(c.nodes), 2)))
	c.sh(`stele acl add --allow-principal User:bystander --operation read --topic reserved
stele quota set --user bystander producer_byte_rate=1000000`)
	producer := c.connect(kgo.DefaultProduceTopic(bystander), kgo.ProducerLinger(0))
	defer producer.Close()
	for i := range 3 {
		// Doctor examines a running group at once only if its next record is old.
		old := &kgo.Record{Value: fmt.Append(nil, "kept-", i), Timestamp: time.Now().Add(-time.Minute)}
		c.must(producer.ProduceSync(c.t.Context(), old).FirstErr())
	}
	c.retry("stele group reset-offsets bystander --topic bystander --to 1 --yes")
	c.bystanders = new(c.readBystanders())
	c.must(contains(fmt.Sprint(*c.bystanders), "kept-2", "retention.ms", "reserved", "producer_byte_rate"))
}

func (c *cluster) readBystanders() (state bystanderState) {
	c.t.Helper()
	c.eventually(func() error {
		ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
		defer cancel()
		client := c.connect(kgo.ConsumeTopics(bystander))
		defer client.Close()
		state = bystanderState{}
		return errors.Join(state.readRecords(ctx, client), state.readTopic(ctx, client), state.readGroup(ctx, client),
			state.readACLsAndQuotas(ctx, client))
	})
	return state
}

func (s *bystanderState) readRecords(ctx context.Context, consumer *kgo.Client) error {
	ends, err := kadm.NewClient(consumer).ListEndOffsets(ctx, bystander)
	if err := errors.Join(err, ends.Error()); err != nil {
		return err
	}
	for next := int64(0); next < ends[bystander][0].Offset; {
		fetches := consumer.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("read the topic %s from offset %d: %w", bystander, next, err)
		}
		for _, r := range fetches.Records() {
			s.records += fmt.Sprintln(r.Offset, r.Timestamp.UnixMilli(), string(r.Value))
			next = r.Offset + 1
		}
	}
	return nil
}

func (s *bystanderState) readTopic(ctx context.Context, client *kgo.Client) error {
	operator := kadm.NewClient(client)
	topics, err := operator.ListTopics(ctx, bystander)
	if err := errors.Join(err, topics.Error()); err != nil {
		return err
	}
	for _, p := range topics[bystander].Partitions.Sorted() {
		s.replicas += fmt.Sprint(p.Replicas)
	}
	described, err := operator.DescribeTopicConfigs(ctx, bystander)
	if err != nil {
		return err
	}
	settings := map[string]string{}
	for _, setting := range described[0].Configs {
		settings[setting.Key] = setting.MaybeValue()
	}
	s.settings = fmt.Sprint(settings)
	return described[0].Err
}

func (s *bystanderState) readGroup(ctx context.Context, client *kgo.Client) error {
	offsets, err := kadm.NewClient(client).FetchOffsets(ctx, bystander)
	for _, o := range offsets.Sorted() {
		s.committed += fmt.Sprintln(o.Topic, o.Partition, o.At)
	}
	return errors.Join(err, offsets.Error())
}

func (s *bystanderState) readACLsAndQuotas(ctx context.Context, client *kgo.Client) error {
	entries, err := access.ListACLs(ctx, client, access.AllACLs)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if entry.ResourceName != restricted {
			s.acls += acl.Format(&entry) + "\n"
		}
	}
	quotas, err := kadm.NewClient(client).DescribeClientQuotas(ctx, false, nil)
	s.quotas = fmt.Sprint(quotas)
	return err
}
