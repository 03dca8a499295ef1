// Package apply has `stele apply`, which makes a cluster match a file and writes the client files of its applications.
// [LoadStartFile] lets a starting node do the same.
package apply

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/apply"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/provision"
	topicscmd "github.com/stelelog/stele/internal/cli/topics"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// applyCommand is the state of stele apply.
type applyCommand struct {
	*command.Env
	path                        string
	clientsDir                  string // "" if no client files are written
	check, prune, deleteRecords bool
	propose                     bool
	wait                        time.Duration
	confirm                     command.Confirmation
	// keepsPasswords is set at the start of a broker. A restart must not bring back a password that was replaced after a leak.
	keepsPasswords bool

	file           *desired.File
	schemas        apply.Schemas     // that the file names
	site           provision.Site    // from beside the file
	givenPasswords map[string]string // by user, from passwordFile and passwordEnv
	revoked        map[string]bool   // the deleted users whose stored password must be replaced, as of the last plan
	registryURLs   []string          // of the built-in schema registry, for the client files; empty if it is off
	// previewed has the destructive changes that the user was asked about. It is nil unless there was a preview.
	previewed map[string]bool
	made      []desired.Change // by all attempts
	warnings  []string         // of the attempt that has succeeded
}

const applyHelp = `Make the cluster match a YAML file of topics, applications, people, users, ACLs, quotas, schemas and settings:

  topics:
    orders: {partitions: 6, settings: {retention.ms: 7d}}
    invoices: {partitions: 3}
  applications:
    billing: {reads: [orders], writes: [invoices], maxDelay: 5m}

An application gets a user, its ACLs, and files for Java, Go and librdkafka clients in clients/NAME
beside FILE. It may use the groups and transactional ids "NAME" and "NAME.*". Its password is
generated once, unless passwordFile or passwordEnv gives one. With maxDelay or maxSilence, the
cluster notifies you if the application falls behind or stops writing. All keys are listed at
` + rules.DocsURL + `how-to/apply/.

The whole file is validated before the first change, and it is safe to run the command again.
Nothing is deleted without --prune, and no record without --delete-records. A deletion counts
as destructive, and so does adding partitions to a topic, which cannot be undone.`

// NewCommand returns `stele apply`.
func NewCommand(e *command.Env) *cobra.Command {
	c := &applyCommand{Env: e, confirm: command.Confirmation{Question: "Make these changes?"}}
	var export bool
	c.confirm.Needed = func() bool { return !c.check && !export }
	cmd := &cobra.Command{
		Use:   "apply FILE",
		Short: "Set up topics, applications, users, ACLs, quotas and settings from a YAML file",
		Long:  applyHelp,
		Example: `  stele apply cluster.yaml --command-config admin.properties
  stele apply cluster.yaml --dry-run
  stele apply cluster.yaml --check
  stele apply cluster.yaml --prune --delete-records
  stele apply --export > cluster.yaml
  stele apply --export --propose > cluster.yaml`,
		Args: func(cmd *cobra.Command, args []string) error {
			if export {
				return nil
			}
			return cobra.ExactArgs(1)(cmd, args)
		},
		PreRunE: func(cmd *cobra.Command, args []string) error {
			if export {
				if len(args) > 0 || c.check || c.prune || c.deleteRecords || e.Output == "json" {
					return command.Usagef("apply --export only prints YAML; run it as `stele apply --export > FILE`")
				}
				return nil
			}
			if c.propose {
				return command.Usagef("--propose needs --export; run it as `stele apply --export --propose > FILE`")
			}
			c.path = args[0]
			if !cmd.Flags().Changed("clients") {
				c.clientsDir = filepath.Join(filepath.Dir(c.path), "clients")
			}
			return c.explain(c.load(os.Getenv))
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := e.ClientSettings(cmd.Flags().Changed("bootstrap-server")); err != nil {
				return err
			}
			if export {
				return c.retry(cmd.Context(), c.export)
			}
			return c.explain(c.retry(cmd.Context(), c.attempt))
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&export, "export", false, "print a file that describes the cluster as it is")
	flags.BoolVar(&c.propose, "propose", false, "with --export, add applications for the clients of the last three hours")
	flags.BoolVar(&c.check, "check", false, "change nothing, and exit with status 1 if the cluster differs from the file")
	flags.BoolVar(&c.prune, "prune", false, "delete what the file omits, in the sections that it has")
	flags.BoolVar(&c.deleteRecords, "delete-records", false,
		"allow settings that keep fewer records, and let --prune delete topics")
	flags.StringVar(&c.clientsDir, "clients", "", "directory for the client files, or '' for none (default: clients beside FILE)")
	flags.DurationVar(&c.wait, "wait", time.Minute, "how long to keep trying while the cluster is starting or unavailable")
	return e.Destructive(e.VerboseFlag(cmd), &c.confirm)
}

// load reads the file and the passwords that it names.
func (c *applyCommand) load(getenv func(string) string) error {
	text, err := os.ReadFile(c.path)
	if err != nil {
		return command.AsUsage(err)
	}
	c.file, err = desired.Parse(text)
	if err != nil {
		return err
	}
	c.schemas, err = apply.ReadSchemas(c.file.Subjects, filepath.Dir(c.path))
	if err != nil {
		return err
	}
	c.site, err = provision.ReadSite(filepath.Dir(c.path))
	if err != nil {
		return command.AsUsage(err)
	}
	return c.readGivenPasswords(getenv)
}

func (c *applyCommand) export(ctx context.Context, client *kgo.Client) error {
	cluster, err := apply.Read(ctx, client)
	if err != nil {
		return err
	}
	if c.propose {
		if !cluster.StoresApplications {
			return final(errors.New("--propose needs brokers that record their clients, but a broker runs Apache Kafka or Stele 0.1.0"))
		}
		proposed, err := applications.Propose(ctx, client, cluster)
		if err != nil {
			return err
		}
		c.PrintProgress(fmt.Sprintf("Proposed %s from the last three hours, or the time since the brokers started. Add the jobs that "+
			"run less often, and give each application a maxDelay or a maxSilence.", humanize.Plural(len(proposed), "application")))
		cluster.Applications = append(cluster.Applications, proposed...)
		slices.SortFunc(cluster.Applications, func(a, b extension.Application) int { return strings.Compare(a.Name, b.Name) })
	}
	text, err := desired.Export(cluster)
	if err == nil {
		_, err = c.Out.Write(text)
	}
	return final(err)
}

// finalError marks an error that another attempt would only repeat.
type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }

func final(err error) error {
	if err == nil {
		return nil
	}
	return finalError{err}
}

// retry calls attempt until it succeeds, fails for good, or has failed for c.wait.
func (c *applyCommand) retry(ctx context.Context, attempt func(context.Context, *kgo.Client) error) error {
	const quietPeriod = 2 * time.Second // a change that a broker has yet to apply is not worth a line
	progress := c.ProgressOnChange()
	var firstFailure time.Time
	for range admin.Attempts(ctx, admin.NoTimeout) {
		err := c.withReachableServers(ctx, attempt)
		if _, isFinal := errors.AsType[finalError](err); err == nil || isFinal || !apply.MayPass(err) {
			return err
		}
		if firstFailure.IsZero() {
			firstFailure = time.Now()
		}
		if time.Since(firstFailure) >= c.wait {
			return err
		}
		if problems, ok := errors.AsType[desired.Problems](err); ok {
			err = problems[:1]
		}
		if time.Since(firstFailure) > quietPeriod && ctx.Err() == nil {
			progress(fmt.Sprintf("waiting up to %s for the cluster: %v", humanize.Duration(c.wait), err))
		}
	}
	return errors.New("interrupted")
}

// withReachableServers runs work with a new client of the bootstrap servers that respond now.
func (c *applyCommand) withReachableServers(ctx context.Context, work func(context.Context, *kgo.Client) error) error {
	s := c.Settings
	results := s.TryServers()
	s.Tried, s.Usable = true, nil
	for i, err := range results {
		if err == nil {
			s.Usable = append(s.Usable, s.Bootstrap[i])
		}
	}
	if len(s.Usable) == 0 {
		// Without a cause of its own, the failure may be that of a proxy which accepts connections before its node does.
		rejected, isRejected := errors.AsType[*dialcheck.Error](errors.Join(results...))
		if isRejected && !errors.Is(rejected, io.EOF) {
			return final(rejected)
		}
		if starting := admin.ExplainStart(s.Bootstrap); starting != nil {
			return fmt.Errorf("%w (%w)", starting, results[0])
		}
		return fmt.Errorf("no broker responds at %s: %w; check --bootstrap-server and --command-config",
			s.Bootstrap[0], results[0])
	}
	client, dialer, err := c.Connect(command.GivenBootstrap{})
	if err != nil {
		return final(err)
	}
	defer client.Close()
	err = work(ctx, client)
	_, isFinal := errors.AsType[finalError](err)
	_, isAboutFile := errors.AsType[desired.Problems](err)
	if isFinal || isAboutFile || admin.IsRejection(err) {
		return err
	}
	return dialer.Explain(err)
}

// plan reads the cluster, and compares it with the file.
func (c *applyCommand) plan(ctx context.Context, client *kgo.Client) (plan desired.Plan, users logins, err error) {
	issued, err := c.readIssuedLogins()
	if err != nil {
		return plan, users, final(err)
	}
	cluster, err := apply.Read(ctx, client)
	if err != nil {
		return plan, users, err
	}
	users, err = c.checkLogins(ctx, cluster)
	if err != nil {
		return plan, users, err
	}
	c.checkIssuedLogins(&users, issued, cluster)
	schemaChanges, schemaProblems, err := c.schemas.Plan(ctx, client, c.file.Subjects)
	if err != nil {
		return plan, users, err
	}
	plan = desired.Compare(c.file, cluster, desired.Options{
		Prune: c.prune, DeleteRecords: c.deleteRecords, ChangedPasswords: users.changed, UnneededUsers: users.unneeded,
		KeepPasswords: c.keepsPasswords, OnlyCheck: c.check, SchemaChanges: schemaChanges,
	})
	if err := c.checkRevokedPasswords(ctx, client, &plan); err != nil {
		return plan, users, err
	}
	c.explainNewPasswords(plan.Changes)
	if cluster.StandbyLink != "" && !c.site.Includes(cluster.ID) {
		users.working = nil // the client files must keep leading to the primary
	}
	if len(plan.Changes) == 0 && !c.check {
		plan.Warnings = append(plan.Warnings, c.checkSharedName(ctx, cluster)...)
	}
	plan.Problems = slices.Concat(plan.Problems, users.problems, schemaProblems)
	plan.Warnings = append(plan.Warnings, users.warnings...)
	if c.ScramMechanism() != "" {
		rotations, _, _ := access.ListRotations(ctx, client) // Apache Kafka and release 0.1.0 have none
		if names := slices.Sorted(maps.Keys(rotations)); len(names) > 0 {
			plan.Warnings = append(plan.Warnings, fmt.Sprintf("The old passwords of %s still work. Once the applications have the "+
				"new ones, run `stele user finish-rotation --all`.", humanize.FirstNames(names, ", ", 5)))
		}
	}
	return plan, users, nil
}

// attempt plans and validates. It then reports the plan, or executes the plan and checks the result.
func (c *applyCommand) attempt(ctx context.Context, client *kgo.Client) error {
	plan, users, err := c.plan(ctx, client)
	if err != nil {
		return err
	}
	if c.check {
		return final(c.showDrift(plan))
	}
	executor := c.newExecutor(client, plan)
	losses, err := c.validate(ctx, executor, plan.Problems)
	if err != nil {
		return err
	}
	destructive := destructiveChanges(plan, losses)
	if c.confirm.Previewing {
		c.previewed = destructive
		if !c.confirm.ContinuesIfHarmless(len(destructive) == 0) {
			return final(c.preview(ctx, client, plan, losses))
		}
	}
	for change := range destructive {
		if c.previewed != nil && !c.previewed[change] {
			return final(fmt.Errorf("the cluster has changed since the preview, which did not have %q", change))
		}
	}
	if len(plan.Changes) > 0 {
		if err := c.executePlan(ctx, executor); err != nil {
			return err
		}
		plan, users, err = c.plan(ctx, client)
		if err != nil {
			return err
		}
		if len(plan.Changes) > 0 {
			return fmt.Errorf("the cluster does not show the change %q", plan.Changes[0])
		}
		if err := plan.Problems.Err(); err != nil {
			return err
		}
	}
	if err := c.findRegistry(ctx, client); err != nil {
		return err
	}
	directories, err := c.writeClientFiles(users)
	if err != nil {
		return final(err)
	}
	c.warnings = plan.Warnings
	return final(c.showApplied(plan, directories))
}

func (c *applyCommand) newExecutor(client *kgo.Client, plan desired.Plan) *apply.Executor {
	return &apply.Executor{
		Client: client, Changes: plan.Changes, Password: c.passwordToSet, Mechanisms: c.ScramMechanisms(), Schemas: c.schemas,
		DeleteTopics: func(ctx context.Context, topics []string) error {
			// The report lists the deleted topics, so only the notes on undeleting them are wanted.
			notesOnly := &command.Env{Out: io.Discard, Err: c.Err}
			return topicscmd.Delete(ctx, notesOnly, client, topics, true)
		},
	}
}

// validate returns an error with the problems of the plan and those that the cluster finds, or else the allowed losses.
func (c *applyCommand) validate(
	ctx context.Context, executor *apply.Executor, problems desired.Problems,
) ([]topics.ConfigLoss, error) {
	validation, err := executor.Validate(ctx)
	if err != nil {
		return nil, err
	}
	problems = append(problems, validation.Problems...)
	if !c.deleteRecords {
		for _, loss := range validation.Losses {
			problems.Add(c.lineOfLoss(loss, executor.Changes), "%s Pass --delete-records to allow that.", loss)
		}
	}
	if len(problems) > validation.Temporary {
		return nil, final(problems.Err())
	}
	return validation.Losses, problems.Err()
}

// lineOfLoss returns the line of the topic if its own settings change, and otherwise the line of the defaults.
func (c *applyCommand) lineOfLoss(loss topics.ConfigLoss, changes []desired.Change) int {
	for _, change := range changes {
		if change.Kind == desired.OfTopicSetting && change.Name == loss.Topic {
			return change.Line
		}
	}
	return c.file.Sections["settings"]
}

// destructiveChanges identifies the parts of a plan that need a confirmation. The result is not nil.
func destructiveChanges(plan desired.Plan, losses []topics.ConfigLoss) map[string]bool {
	destructive := map[string]bool{}
	for _, change := range plan.Changes {
		if change.IsDestructive() {
			destructive[change.String()] = true
		}
	}
	for _, loss := range losses {
		destructive[loss.Topic+": "+loss.Cause] = true
	}
	return destructive
}

func (c *applyCommand) preview(ctx context.Context, client *kgo.Client, plan desired.Plan, losses []topics.ConfigLoss) error {
	var deleted []string
	for _, change := range plan.Changes {
		if change.Kind == desired.OfTopic && change.Action == desired.Delete {
			deleted = append(deleted, change.Name)
		}
	}
	if len(deleted) > 0 {
		notKept, _ := topics.ForecastDeletion(ctx, client, deleted) // Apache Kafka has no forecast, and promises nothing
		for _, topic := range deleted {
			if reason := notKept[topic]; reason != "" {
				plan.Warnings = append(plan.Warnings, topicscmd.NotKeptWarning(topic, reason)+".")
			}
		}
	}
	return c.showPlan(plan, losses)
}

func (c *applyCommand) executePlan(ctx context.Context, executor *apply.Executor) error {
	if err := c.checkClientsDir(); err != nil {
		return final(err)
	}
	const progressInterval = 3 * time.Second
	lastProgress, done := time.Now(), 0
	return executor.Execute(ctx, func(changes []desired.Change) {
		for _, change := range changes {
			// An attempt repeats a change if the broker that it has read from was behind.
			isSame := func(made desired.Change) bool { return made.Name == change.Name && made.String() == change.String() }
			if !slices.ContainsFunc(c.made, isSame) {
				c.made = append(c.made, change)
			}
		}
		done += len(changes)
		if time.Since(lastProgress) > progressInterval {
			lastProgress = time.Now()
			c.PrintProgress(fmt.Sprintf("made %d of %d changes", done, len(executor.Changes)))
		}
	})
}
