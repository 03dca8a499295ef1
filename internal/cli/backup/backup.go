// Package backup has the commands for the remote store, `stele backup`. Some of them read the store
// directly, with the user's own credentials.
package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

// NewCommand returns `stele backup`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "backup",
		// Release 0.1.0 had a command with this name.
		SuggestFor: []string{"tier"},
		Short:      "Show the state of the backup, restore from it, and repair it",
		Long: `Show the state of the backup, restore from it, and repair it. The brokers write the backup continuously
to a remote store. Tiered topics are in the same store, so these commands cover them too.

If you are not sure that the backup is the best way to get something back, run stele recover.`,
		Example: `  stele backup status
  stele backup list
  stele backup create before-release-42
  stele backup verify orders
  stele backup restore --all --dry-run`,
	}
	cmd.AddCommand(newBackupStatus(e), newBackupList(e), newBackupCreate(e), newBackupVerify(e), newBackupRestore(e),
		newBackupRepair(e), newBackupResolve(e))
	return cmd
}

func newBackupStatus(e *command.Env) *cobra.Command {
	return e.VerboseFlag(&cobra.Command{
		Use:   "status [TOPIC...]",
		Short: "Show until when the cluster is backed up, the connections to the store and the upload lag",
		Long: `Show until when the cluster is backed up, each broker's connection to the store, and the partitions
of the given topics or of all that are backed up, tiered or being restored. The time that their restore
would take is estimated from the speed of the store and of the disks, which each broker measures daily.

UPLOAD LAG is the size of the closed segments that are not uploaded yet. A restore would lose the
writes after BACKED UP UNTIL. The latest complete restore point sets that time; without backup, it is
the time of the oldest record that the store lacks. The exit status is 1 if the backup is further
behind than remote.log.backup.interval.ms, or if a broker or partition reports an error.`,
		Example: "  stele backup status\n  stele backup status orders --output json",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, topics []string) error {
			return e.WithClient(cmd, command.FailFast, func(ctx context.Context, client *kgo.Client) error {
				status, err := backup.DescribeTier(ctx, client, topics...)
				if err != nil {
					return err
				}
				status.CheckComplete(ctx, client, topics)
				e.Incomplete(status.Missing...)
				return showTierStatus(e, status)
			})
		},
	})
}

func showTierStatus(e *command.Env, status backup.TierStatus) error {
	brokers, failures := tierBrokers(status.Brokers)
	problems := map[kafka.TopicPartition]string{}
	for _, p := range status.Problems {
		id, state, advice := kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}, "damaged", "`stele doctor`"
		if p.Conflict {
			state, advice = "conflict", "`stele backup resolve`"
		}
		problems[id] = state
		failures = append(failures, fmt.Sprintf("%s offsets %s: %s; see %s", id, command.OffsetRange(p.From, p.To),
			cmp.Or(p.Detail, state), advice))
	}
	partitions := command.Table{Header: slices.Concat([]string{"TOPIC", "PARTITION"}, TierHeader, []string{"STATE"})}
	var findings []command.PartitionFinding
	backup := status.Backup()
	for _, p := range status.Partitions {
		problem := problems[kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}]
		if problem == "" && p.Error != "" {
			failures = append(failures, fmt.Sprintf("%s-%d: %s", p.Topic, p.Partition, p.Error))
		}
		state := cmp.Or(problem, tierState(p, backup != nil))
		partitions.Add(slices.Concat([]any{p.Topic, p.Partition}, TierCells(&p), []any{state})...)
		if state != "ok" {
			findings = append(findings, command.PartitionFinding{Topic: p.Topic, Partition: p.Partition, Text: state})
		}
	}
	if backup != nil && backup.Overdue {
		e.PrintSentence("overdue: " + backup.Describe(time.Now()))
	} else if backup != nil {
		e.PrintSentence(backup.Describe(time.Now()))
	} else if len(status.Brokers) > 0 && len(status.Missing) == 0 {
		e.PrintLine("Nothing is being backed up. To turn the backup on, see %show-to/backup/.", rules.DocsURL)
	}
	if backup != nil && backup.Obstacle != "" {
		e.PrintLine("The last attempt at a restore point was not complete: %s.", backup.Obstacle)
	}
	e.PrintLine("%s", tierVerdict(status, len(failures)))
	if estimate := status.RestoreEstimate(); estimate != nil {
		e.PrintLine("%s", describeEstimate(*estimate))
	}
	if err := showTierTables(e, status, brokers, partitions, findings); err != nil {
		return err
	}
	switch {
	case len(failures) > 1:
		return fmt.Errorf("%s (and %d more; see --output json)", failures[0], len(failures)-1)
	case len(failures) == 1:
		return errors.New(failures[0])
	case backup != nil && backup.Breached():
		return errors.New("a restore could lose more than remote.log.backup.interval.ms; `stele doctor` shows why")
	}
	return nil
}

// tierBrokers returns a row for each broker, and the errors that they report.
func tierBrokers(all []backup.TierBroker) (t command.Table, failures []string) {
	t.Header = []string{"BROKER", "STORE", "STORE EPOCH", "BACKED UP UNTIL", "STATE"}
	for _, b := range all {
		state := "ok"
		switch {
		case !b.Enabled:
			state = "disabled"
		case b.Fenced:
			state = "locked out of the store"
			failures = append(failures, fmt.Sprintf("broker %d: %s", b.Broker, b.SecondWriter))
		case b.Error != "":
			state = "failing"
			failures = append(failures, fmt.Sprintf("broker %d: %s", b.Broker, b.Error))
		case b.Overdue:
			state = "overdue"
		case b.ReadOnly:
			state = "read-only"
		}
		t.Add(b.Broker, humanize.Text(b.URL), b.Incarnation, command.Age(b.RecoveryPoint), state)
	}
	return t, failures
}

// tierState returns the STATE of a partition that has no conflict and no damage.
func tierState(p extension.TierPartition, backupIsOn bool) string {
	switch {
	case p.Waits:
		return "waiting for the restore command"
	case p.Downloading && p.Error != "":
		return "download failing"
	case p.Downloading:
		return "downloading"
	case p.Error != "":
		return "failing"
	case p.Overdue:
		return "overdue"
	case p.RestoredFrom != kafka.ZeroUUID:
		return "restore not finished"
	case backupIsOn && !p.BackedUp:
		return "not backed up"
	}
	return "ok"
}

func tierVerdict(status backup.TierStatus, failures int) string {
	var remote, lag int64
	for _, p := range status.Partitions {
		remote += max(p.RemoteBytes, 0)
		lag += max(p.LagBytes, 0)
	}
	verdict := "The brokers report no error"
	if failures > 0 {
		verdict = "The brokers report " + humanize.Plural(failures, "error")
	}
	return fmt.Sprintf("%s; the store has %s of %s, and the upload lag is %s.", verdict, humanize.Bytes(remote),
		humanize.Plural(len(status.Partitions), "partition"), humanize.Bytes(lag))
}

func describeEstimate(estimate extension.RestoreEstimate) string {
	duration := max(saturate.Millis(estimate.Ms), time.Second)
	if duration > 2*time.Minute {
		duration = duration.Round(time.Minute) // seconds would pretend a precision that the estimate lacks
	}
	text := fmt.Sprintf("A restore would take about %s on brokers like these: the store responds in %s", humanize.Duration(duration),
		humanize.Latency(time.Duration(max(estimate.LatencyMicros, 1))*time.Microsecond))
	if estimate.DiskRate == 0 {
		return text + "." // the download rate of a small backup says nothing about the network
	}
	return fmt.Sprintf("%s, and the slowest broker downloads %s/s and writes %s/s.", text, humanize.Bytes(estimate.DownloadRate),
		humanize.Bytes(estimate.DiskRate))
}

// showTierTables prints the brokers and the partitions. If those are many, it prints findings and a row for each topic.
func showTierTables(
	e *command.Env, status backup.TierStatus, brokers, partitions command.Table, findings []command.PartitionFinding,
) error {
	if e.Output == "json" {
		var restoreMs int64
		if estimate := status.RestoreEstimate(); estimate != nil {
			restoreMs = estimate.Ms
		}
		return e.JSON(struct {
			Backup    *backup.Backup `json:"backup,omitempty"`
			RestoreMs int64          `json:"estimatedRestoreMs,omitempty"`
			backup.TierStatus
		}{status.Backup(), restoreMs, status})
	}
	if len(status.Brokers) > 0 {
		if err := e.Show(nil, brokers); err != nil {
			return err
		}
		e.PrintLine("")
	}
	if e.ListsAll(len(status.Partitions)) {
		return e.Show(nil, partitions)
	}
	e.PrintFindings(findings)
	t := command.Table{Header: []string{"TOPIC", "PARTITIONS", "REMOTE SIZE", "UPLOAD LAG", "BACKED UP UNTIL"}}
	for _, topic := range humanize.GroupBy(status.Partitions, func(p extension.TierPartition) string { return p.Topic }) {
		var remote, lag int64
		for _, p := range topic {
			remote += max(p.RemoteBytes, 0)
			lag += max(p.LagBytes, 0)
		}
		size := humanize.Bytes(remote)
		if slices.ContainsFunc(topic, lacksManifest) {
			size = "?"
		}
		t.Add(topic[0].Topic, len(topic), size, humanize.Bytes(lag), backedUpUntilCell(topic...))
	}
	defer e.PrintVerboseHint()
	return e.ShowFirstRows(t)
}

// lacksManifest reports whether the leader has not read its manifest yet, and so does not know what the store has.
func lacksManifest(p extension.TierPartition) bool { return p.RemoteEnd < 0 }

// backedUpUntilCell says until when all the given partitions of one topic are backed up.
func backedUpUntilCell(partitions ...extension.TierPartition) string {
	oldest := int64(-1)
	for _, p := range partitions {
		point := p.OldestPending // it is -1 if the store lacks nothing
		switch {
		case p.BackedUp && p.RecoveryPoint >= 0:
			point = p.RecoveryPoint
		case lacksManifest(p):
			return "?"
		case p.BackedUp:
			return "none yet"
		}
		if point >= 0 && (oldest < 0 || point < oldest) {
			oldest = point
		}
	}
	return command.Age(oldest)
}

// TierHeader names the columns that describe a partition in the remote store.
var TierHeader = []string{"REMOTE", "LOCAL", "REMOTE SIZE", "UPLOAD LAG", "BACKED UP UNTIL"}

// TierCells returns the cells below TierHeader. p is nil if its leader did not respond.
func TierCells(p *extension.TierPartition) []any {
	if p == nil {
		return []any{"?", "?", "?", "?", "?"}
	}
	local, lag := command.OffsetRange(p.LocalStart, p.HighWatermark), humanize.Bytes(p.LagBytes)
	if lacksManifest(*p) {
		return []any{"?", local, "?", lag, backedUpUntilCell(*p)}
	}
	return []any{command.OffsetRange(p.LogStart, p.RemoteEnd), local, humanize.Bytes(p.RemoteBytes), lag,
		backedUpUntilCell(*p)}
}

// storeFlags locate the store for commands that access it directly.
type storeFlags struct{ url, endpoint, region, roleARN, externalID, account, clusterID string }

const storeHelp = `This command accesses the store itself, with the cloud credentials of its own environment. It takes the
store's address from a broker, unless --url is given.`

func (f *storeFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.url, "url", "", "the store, as in remote.log.storage.url (default: that of the brokers)")
	flags.StringVar(&f.endpoint, "endpoint", "", "URL of the store's server, unless it is the cloud's public one")
	flags.StringVar(&f.region, "region", "", "region of the S3 bucket")
	flags.StringVar(&f.roleARN, "role-arn", "", "IAM role to assume for the S3 bucket")
	flags.StringVar(&f.externalID, "external-id", "", "external ID for the IAM role")
	flags.StringVar(&f.account, "account", "", "Azure storage account of the container")
	flags.StringVar(&f.clusterID, "cluster-id", "", "ID of the cluster that wrote the store; required with --url")
}

// openBucket opens the store that the flags or the brokers name.
func openBucket(e *command.Env, cmd *cobra.Command, f storeFlags) (b tier.Bucket, err error) {
	var clusterID string
	var settings []string
	if f.url == "" {
		if err := e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) (err error) {
			clusterID, settings, err = backup.StoreSettings(ctx, client)
			return err
		}); err != nil {
			return b, fmt.Errorf("%w; if a backup exists, pass its address with --url", err)
		}
	}
	return f.open(cmd.Context(), clusterID, settings)
}

// open opens the store of --url, or else the store that a cluster's settings locate, each as name=value.
func (f storeFlags) open(ctx context.Context, clusterID string, settings []string) (b tier.Bucket, err error) {
	b.ClusterID = clusterID
	if f.url != "" {
		settings = []string{"remote.log.storage.url=" + f.url}
	}
	if settings, err = f.override(settings); err != nil {
		return b, err
	}
	c, _, err := config.Parse(config.Sources{Set: settings, DataDir: "."})
	if err != nil {
		return b, command.AsUsage(err)
	}
	store, err := node.OpenStore(c, storeFS(), Stores)
	if err != nil {
		return b, command.AsUsage(err)
	}
	b.Store = tier.WithDeadlines(store)
	if f.clusterID != "" {
		b.ClusterID = f.clusterID
	} else if f.url != "" {
		ids, err := tier.ClusterIDs(ctx, b.Store)
		if err != nil {
			return b, fmt.Errorf("list %s: %w", f.url, err)
		}
		return b, command.Usagef("--url needs --cluster-id; the store has objects of [%s]", strings.Join(ids, ", "))
	}
	return b, nil
}

type verifiedPartition struct {
	Topic     string     `json:"topic"`
	TopicID   kafka.UUID `json:"topicId"`
	Partition int32      `json:"partition"`
	tier.Verification
}

type verifiedStore struct {
	ClusterID  string              `json:"clusterId"`
	Partitions []verifiedPartition `json:"partitions"`
	// Latest is nil if the store has no restore point, or if only some topics were checked.
	Latest *restore.Latest `json:"latestPoint,omitempty"`
	// pointFailed is set if the latest restore point is missing or damaged.
	pointFailed bool
}

func newBackupVerify(e *command.Env) *cobra.Command {
	var store storeFlags
	var data bool
	cmd := &cobra.Command{
		Use:   "verify [TOPIC...]",
		Short: "Check that the store has every object that a restore needs",
		Long: `Check the manifests of the given topics or of all, the size and index of every object, and the
latest restore point. With --data, also download all records and check their checksums. This is
read-only and safe while the cluster runs. The exit status is 1 if anything is missing or corrupt.

` + storeHelp,
		Example: `  stele backup verify
  stele backup verify orders --data
  stele backup verify --url s3://archive/kafka --cluster-id production`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, topics []string) error {
			bucket, err := openBucket(e, cmd, store)
			if err != nil {
				return err
			}
			result := verifiedStore{ClusterID: bucket.ClusterID}
			result.Partitions, err = verifyPartitions(cmd.Context(), e, bucket, topics, data)
			if err != nil {
				return err
			}
			if len(topics) == 0 {
				result.Latest, result.pointFailed = verifyLatestPoint(cmd.Context(), e, bucket)
			}
			return showVerified(e, result)
		},
	}
	store.register(cmd)
	cmd.Flags().BoolVar(&data, "data", false, "download all records and check their checksums")
	return e.VerboseFlag(cmd)
}

func verifyLatestPoint(ctx context.Context, e *command.Env, bucket tier.Bucket) (_ *restore.Latest, failed bool) {
	latest, problems, err := restore.VerifyLatest(ctx, bucket)
	if latest == nil && err == nil {
		err = errors.New("the store has no restore point, so a restore would bring back no committed offsets, ACLs or " +
			"settings; `stele backup status` shows why")
	}
	e.Incomplete(append(problems, err)...)
	return latest, err != nil || len(problems) > 0
}

// verifyConcurrency is the number of partitions that are verified at a time.
const verifyConcurrency = 16

func verifyPartitions(
	ctx context.Context, e *command.Env, bucket tier.Bucket, topics []string, data bool,
) (all []verifiedPartition, err error) {
	definitions, err := restore.StoredTopics(ctx, bucket)
	if err != nil {
		return nil, err
	}
	for _, name := range topics {
		if !slices.ContainsFunc(definitions, func(d tier.TopicDefinition) bool { return d.Name == name }) {
			return nil, fmt.Errorf("the store has no records of a topic %s", name)
		}
	}
	slices.SortStableFunc(definitions, func(a, b tier.TopicDefinition) int { return strings.Compare(a.Name, b.Name) })
	for _, d := range definitions {
		if d.FromSnapshot {
			e.Incomplete(fmt.Errorf("the definition of topic %s is missing or corrupt; "+
				"its leaders write it again within remote.log.manager.orphan.check.interval.ms", d.Name))
		}
		for p := int32(0); p < d.Partitions && (len(topics) == 0 || slices.Contains(topics, d.Name)); p++ {
			all = append(all, verifiedPartition{Topic: d.Name, TopicID: d.ID, Partition: p})
		}
	}
	var partitions, bytes atomic.Int64
	progress := e.ThrottledProgress()
	workers, ctx := errgroup.WithContext(ctx)
	workers.SetLimit(verifyConcurrency)
	for i := range all {
		workers.Go(func() (err error) {
			defer partitions.Add(1)
			id := kafka.TopicIDPartition{TopicID: all[i].TopicID, Partition: all[i].Partition}
			all[i].Verification, err = bucket.Verify(ctx, id, data, func(size int64) {
				progress("verified %d of %d partitions, %s", partitions.Load(), len(all),
					humanize.Bytes(bytes.Add(size)))
			})
			return err
		})
	}
	return all, workers.Wait()
}

func showVerified(e *command.Env, result verifiedStore) error {
	var problems []string
	for _, p := range result.Partitions {
		for _, problem := range p.Problems {
			problems = append(problems, fmt.Sprintf("%s-%d: %s", p.Topic, p.Partition, problem))
		}
	}
	checked := humanize.Plural(len(result.Partitions), "partition")
	switch damaged := command.Count(result.Partitions, func(p verifiedPartition) bool { return len(p.Problems) > 0 }); {
	case damaged > 0:
		e.PrintLine("The store has damage in %d of %s.", damaged, checked)
	case result.pointFailed:
		e.PrintLine("The latest restore point is missing or damaged; the records of %s are intact.", checked)
	default:
		e.PrintLine("No damage was found in %s.", checked)
	}
	e.PrintFirstLines(problems)
	if err := e.Show(result, verifiedTable(e, result.Partitions)); err != nil {
		return err
	}
	if l := result.Latest; l != nil {
		e.PrintLine("The latest restore point, %s of %s, has %s, %s, %s.", l.Point.ID, command.Age(l.Point.Time),
			humanize.Plural(l.Topics, "topic"), humanize.Plural(l.ACLs, "ACL"), humanize.Plural(l.Offsets, "committed offset"))
	}
	if !e.ListsAll(len(result.Partitions)) {
		e.PrintVerboseHint()
	}
	if len(problems) > 0 {
		return fmt.Errorf("found %s in the store; `stele backup repair TOPIC` has the brokers upload what they "+
			"still have, and asks before it gives up the rest", humanize.Plural(len(problems), "problem"))
	}
	return nil
}

// verifiedTable has a row for each partition or, if they are many, for each topic.
func verifiedTable(e *command.Env, partitions []verifiedPartition) command.Table {
	if e.ListsAll(len(partitions)) {
		t := command.Table{Header: []string{"TOPIC", "PARTITION", "OFFSETS", "OBJECTS", "SIZE", "UNREFERENCED",
			"PROBLEMS"}}
		for _, p := range partitions {
			t.Add(p.Topic, p.Partition, command.OffsetRange(p.Start, p.End), p.Objects, humanize.Bytes(p.Bytes),
				p.Unreferenced, len(p.Problems))
		}
		return t
	}
	t := command.Table{Header: []string{"TOPIC", "PARTITIONS", "OBJECTS", "SIZE", "UNREFERENCED", "PROBLEMS"}}
	// The store can have several topics with one name.
	for _, topic := range humanize.GroupBy(partitions, func(p verifiedPartition) kafka.UUID { return p.TopicID }) {
		var objects, unreferenced, problems int
		var size int64
		for _, p := range topic {
			objects += p.Objects
			size += p.Bytes
			unreferenced += p.Unreferenced
			problems += len(p.Problems)
		}
		t.Add(topic[0].Topic, len(topic), objects, humanize.Bytes(size), unreferenced, problems)
	}
	return t
}
