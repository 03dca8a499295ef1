// Package mirror has `stele mirror`, which manages the links that copy another cluster, and moves applications between
// the two.
package mirror

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/sourcedial"
)

// NewCommand returns `stele mirror`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "mirror",
		Short: "Mirror another cluster with the same offsets, fail over to this one, and fail back",
		Long: `A link makes this cluster copy the topics of another one, its source, with their offsets, leader
epochs, settings and group offsets. The source can be Apache Kafka, Stele or a managed service. Mirrored
topics are read-only until they are promoted.

These commands talk to the cluster that holds the copies. Those that change something need ALTER and
DESCRIBE on the cluster, and DESCRIBE on the topics.`,
		Example: `  stele mirror create east --source kafka.east.example.com:9092
  stele mirror status east
  stele mirror promote east`,
	}
	cmd.AddCommand(newMirrorCreate(e), newMirrorStatus(e), newMirrorUpdate(e), newMirrorPause(e), newMirrorResume(e),
		newMirrorSwitchover(e), newMirrorPromote(e), newMirrorFollow(e), newMirrorDelete(e))
	return cmd
}

// linkFlags are the flags that define a link.
type linkFlags struct {
	source         []string
	sourceConfig   string
	topics, groups string
	acls, standby  bool
	// sourceAdmin is the file of --source-command-config.
	sourceAdmin string
	throttle    reassign.Rate
	retention   time.Duration
}

func (f *linkFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringSliceVar(&f.source, "source", nil, "comma-separated bootstrap servers of the source (host:port)")
	flags.StringVar(&f.sourceConfig, "source-config", "",
		"Kafka client properties file for the source (security.protocol, ssl.*, sasl.*)")
	flags.StringVar(&f.topics, "topics", "",
		"regular expression for the whole names of the topics to mirror (default all)")
	flags.StringVar(&f.groups, "groups", "", "regular expression for the groups whose offsets to copy (default all)")
	flags.BoolVar(&f.acls, "acls", false, "also copy the ACLs, as far as they apply to what is mirrored")
	flags.BoolVar(&f.standby, "standby", false, "also keep users, applications, ACLs and quotas equal to those of a Stele source")
	flags.StringVar(&f.sourceAdmin, "source-command-config", "",
		"client properties file of an administrator of a Stele source, with which the link gets a new login there")
	flags.DurationVar(&f.retention, "retention", 0,
		"delete mirrored records at this age, such as 48h, even if the source keeps them; 0 turns that off")
	flags.Var(&f.throttle, "throttle", "limit on what all brokers together fetch per second, such as 50MB, or off")
}

// linkSpec returns the link that results if the flags that were given are applied to settings.
func linkSpec(
	e *command.Env, cmd *cobra.Command, f *linkFlags, name string, settings extension.MirrorSettings,
) (mirror.MirrorSpec, error) {
	spec := mirror.MirrorSpec{Name: name, MirrorSettings: settings}
	given := cmd.Flags().Changed
	if given("source-config") {
		if err := readLinkProperties(e, "--source-config", f.sourceConfig, &spec); err != nil {
			return spec, err
		}
	}
	if given("source") {
		spec.Bootstrap = f.source
	}
	if given("topics") {
		spec.Topics = f.topics
	}
	if given("groups") {
		spec.Groups = f.groups
	}
	if given("acls") {
		spec.ACLs = f.acls
	}
	if given("standby") {
		spec.Standby = f.standby
		spec.ACLs = f.acls // a standby has all ACLs anyway
	}
	if given("retention") {
		spec.RetentionMs = f.retention.Milliseconds()
	}
	if given("throttle") {
		spec.BytesPerSecond = int64(f.throttle)
	}
	adminFile := f.sourceAdmin
	if isNewStandby := spec.Standby && len(settings.Bootstrap) == 0; isNewStandby && !given("source-config") {
		adminFile = cmp.Or(adminFile, otherSitesAdmin(e))
	}
	if adminFile != "" {
		if given("source-config") {
			return spec, command.Usagef("give the link's login either with --source-config or with --source-command-config")
		}
		ofAdmin, err := command.ReadProperties(adminFile)
		if err != nil {
			return spec, command.Usagef("--source-command-config: %w", err)
		}
		if len(spec.Bootstrap) == 0 {
			spec.Bootstrap = config.SplitList(ofAdmin["bootstrap.servers"])
		}
		f.sourceAdmin = adminFile
	}
	if len(spec.Bootstrap) == 0 {
		return spec, command.Usagef("%s: --source is missing; give the other cluster's address as host:port",
			command.ShortPath(cmd))
	}
	if err := controller.CheckMirrorSettings(spec.MirrorSettings); err != nil {
		return spec, command.Usagef("%s: %s", command.ShortPath(cmd), err.Message)
	}
	return spec, nil
}

// readLinkProperties sets the properties of spec from the file that a flag names, and its address unless it has one.
func readLinkProperties(e *command.Env, flag, file string, spec *mirror.MirrorSpec) error {
	properties, err := command.ReadProperties(file)
	if err != nil {
		return command.Usagef("%s: %w", flag, err)
	}
	if len(spec.Bootstrap) == 0 && properties["bootstrap.servers"] != "" {
		spec.Bootstrap = config.SplitList(properties["bootstrap.servers"])
	}
	delete(properties, "bootstrap.servers")
	packed, warnings, err := sourcedial.Pack(properties)
	if err != nil {
		return command.Usagef("%s %s: %w", flag, file, err)
	}
	for _, warning := range warnings {
		fmt.Fprintf(e.Err, "warning: %s %s: %s\n", flag, file, warning)
	}
	// Never nil, which would keep the link's properties: an empty file removes them.
	spec.Properties = map[string]string{}
	maps.Copy(spec.Properties, packed)
	return nil
}

func newMirrorCreate(e *command.Env) *cobra.Command {
	var f linkFlags
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Start mirroring the topics of another cluster",
		Long: `Create a link, after a broker has reached the source with it. The brokers then copy the selected
topics, including those that the source gets later. Internal topics are never mirrored, and others whose
names start with two underscores only if --topics matches them.

With --standby, the link also keeps this cluster's users, applications, ACLs and quotas equal to the
source's, and replaces those that exist here. It gets a login of its own if --source-command-config names
the source's administrator. That is the default for a pair from stele init --standby-of.

Any other link needs, at the source, READ, DESCRIBE and DESCRIBE_CONFIGS on the topics, and DESCRIBE and
DESCRIBE_CONFIGS on the groups and on the cluster. The properties of --source-config, and the key stores
that they name, are stored in this cluster's metadata. No command shows them.`,
		Example: `  stele mirror create east --source kafka.east.example.com:9092
  stele mirror create east --standby --command-config standby/admin.properties
  stele mirror create msk --source b-1.example.com:9098 --source-config msk.properties
  stele mirror create orders --source kafka.east.example.com:9092 --topics 'orders.*' --throttle 50MB`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			spec, err := linkSpec(e, cmd, &f, args[0], extension.MirrorSettings{})
			if err != nil {
				return err
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				link, err := createLink(ctx, e, client, &f, spec)
				if err != nil {
					return err
				}
				if e.Output == "json" {
					return e.JSON(link)
				}
				e.PrintLine("The link %s mirrors the cluster %s at %s. `stele mirror status %[1]s` shows its progress.",
					link.Name, link.SourceClusterID, strings.Join(link.Bootstrap, ","))
				if link.Sync != nil {
					printMirrorProblems(e, link.Sync.Problems)
					printMirrorOmissions(e, link.Sync.Omissions)
				}
				return nil
			})
		},
	}
	f.register(cmd)
	return e.VerboseFlag(cmd)
}

// createLink is mirror.Create, with the login and the preparations of a standby.
func createLink(
	ctx context.Context, e *command.Env, client *kgo.Client, f *linkFlags, spec mirror.MirrorSpec,
) (none extension.MirrorLinkStatus, _ error) {
	if !spec.Standby && f.sourceAdmin == "" {
		return mirror.Create(ctx, client, spec)
	}
	mirrors, err := mirror.Describe(ctx, client, extension.MirrorQuery{})
	if err != nil {
		return none, err
	}
	existing, missing := mirrors.Link(spec.Name)
	isRepeated := missing == nil && reflect.DeepEqual(existing.MirrorSettings, spec.MirrorSettings)
	// The new password would lock the existing link out.
	if other := cmp.Or(existing.Name, mirrors.StandbyLink()); other != "" && !isRepeated {
		return none, fmt.Errorf("this cluster has the link %s already; change it with `stele mirror update`", other)
	}
	if isRepeated {
		return existing, updateLink(ctx, e, client, f, spec)
	}
	var created extension.MirrorLinkStatus
	create := func() (err error) {
		if spec.Standby {
			if err := deleteUnusedNamesakes(ctx, e, client, spec); err != nil {
				return err
			}
		}
		created, err = mirror.Create(ctx, client, spec)
		return err
	}
	if f.sourceAdmin != "" {
		if err := checkLoginIsFree(ctx, e, f.sourceAdmin); err != nil {
			return none, err
		}
	}
	err = withLogin(ctx, e, client, f.sourceAdmin, &spec, create)
	return created, err
}

// updateLink is mirror.Update, with a new login if the flags name the source's administrator.
func updateLink(ctx context.Context, e *command.Env, client *kgo.Client, f *linkFlags, spec mirror.MirrorSpec) error {
	if f.sourceAdmin != "" {
		err := asAdministrator(ctx, e, f.sourceAdmin, func(ctx context.Context, _ *command.Env, source *kgo.Client) error {
			return warnOfDisconnectedLink(ctx, e, source, "the other cluster")
		})
		if err != nil {
			return err
		}
	}
	return withLogin(ctx, e, client, f.sourceAdmin, &spec, func() error { return mirror.Update(ctx, client, spec) })
}

func newMirrorUpdate(e *command.Env) *cobra.Command {
	var f linkFlags
	confirm := &command.Confirmation{Question: "Change this link?", Needed: func() bool { return f.retention > 0 }}
	cmd := &cobra.Command{
		Use:   "update NAME",
		Short: "Change the address, credentials, patterns, retention or throttle of a link",
		Long: `Change what the given flags say, and keep the rest. A new address or new credentials are tried first,
and must lead to the same cluster. Stored credentials are never sent to a new address, so that needs
--source-config too. A topic that is mirrored stays so if --topics no longer matches it.`,
		Example: `  stele mirror update east --source-config rotated.properties
  stele mirror update east --throttle off
  stele mirror update east --retention 48h`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !f.anyGiven(cmd) {
				return command.Usagef("mirror update: nothing to change (see `stele mirror update --help`)")
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				mirrors, err := mirror.Describe(ctx, client, extension.MirrorQuery{Link: args[0]})
				if err != nil {
					return err
				}
				link, err := mirrors.Link(args[0])
				if err != nil {
					return err
				}
				spec, err := linkSpec(e, cmd, &f, link.Name, link.MirrorSettings)
				if err != nil {
					return err
				}
				if confirm.Previewing {
					return previewLinkUpdate(e, confirm, link, spec.RetentionMs)
				}
				if err := updateLink(ctx, e, client, &f, spec); err != nil {
					return err
				}
				return e.ShowLine(map[string]any{"link": spec.Name, "settings": spec.MirrorSettings},
					"The link %s is changed.", spec.Name)
			})
		},
	}
	f.register(cmd)
	return e.Destructive(cmd, confirm)
}

// previewLinkUpdate asks for a confirmation only if the new retention deletes records that the link has kept so far.
func previewLinkUpdate(
	e *command.Env, confirm *command.Confirmation, link extension.MirrorLinkStatus, retentionMs int64,
) error {
	deletesMore := retentionMs > 0 && (link.RetentionMs == 0 || retentionMs < link.RetentionMs)
	if confirm.ProceedsIfHarmless(!deletesMore) {
		return nil
	}
	changes := []string{"change the link " + link.Name}
	if deletesMore {
		changes = append(changes, fmt.Sprintf("delete its mirrored records that are older than %s, and never copy them again",
			humanize.Millis(retentionMs)))
	}
	return e.ShowPreview(changes...)
}

func (*linkFlags) anyGiven(cmd *cobra.Command) bool {
	names := []string{"source", "source-config", "source-command-config", "topics", "groups", "acls", "standby", "retention", "throttle"}
	return slices.ContainsFunc(names, cmd.Flags().Changed)
}

const mirrorTopicUsage = "only this topic of the link; may be repeated"

func newMirrorPause(e *command.Env) *cobra.Command {
	var topics []string
	cmd := &cobra.Command{
		Use:   "pause NAME",
		Short: "Stop copying for a while",
		Long: `Stop copying the records, settings and group offsets of a link's topics. They stay readable and
read-only. Records that the source's retention removes meanwhile are reported as missed after the pause.`,
		Example: "  stele mirror pause east\n  stele mirror pause east --topic orders",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				paused, err := mirror.Pause(ctx, client, args[0], topics)
				if err != nil {
					return err
				}
				return e.ShowLine(map[string]any{"link": args[0], "paused": paused},
					"Paused %s of the link %s.", humanize.Plural(len(paused), "topic"), args[0])
			})
		},
	}
	cmd.Flags().StringSliceVar(&topics, "topic", nil, mirrorTopicUsage)
	return cmd
}

func newMirrorResume(e *command.Env) *cobra.Command {
	var topics []string
	var applications bool
	confirm := &command.Confirmation{Question: "Serve applications here again?", Needed: func() bool { return applications }}
	cmd := &cobra.Command{
		Use:   "resume [NAME]",
		Short: "Continue copying, or serve applications again after a switchover",
		Long: `Continue copying the paused and failed topics of a link. A failed topic is compared with its source
again, and fails again if the cause remains; see stele mirror follow.

--applications ends what a promotion or a switchover has stopped in this cluster, without asking the other
cluster. Use it if that cluster is lost, because both would accept writes otherwise. Mirrors stay read-only,
so after a finished switchover it lets consumers read the standby; wait until all applications have moved.`,
		Example: "  stele mirror resume east\n  stele mirror resume east --topic orders\n  stele mirror resume --applications",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case applications && len(args)+len(topics) == 0:
				return resumeApplications(e, cmd, confirm)
			case applications || len(args) == 0:
				return command.Usagef("mirror resume: give either the name of a link or --applications")
			case confirm.Previewing:
				return previewMirrorChange(e, cmd, args[0], topics, "resume the topics that are paused or have failed")
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				resumed, err := mirror.Resume(ctx, client, args[0], topics, false)
				if err != nil {
					return err
				}
				return e.ShowLine(map[string]any{"link": args[0], "resumed": resumed},
					"Resumed %s of the link %s. `stele mirror status %[2]s` shows the progress.",
					humanize.Plural(len(resumed), "topic"), args[0])
			})
		},
	}
	cmd.Flags().StringSliceVar(&topics, "topic", nil, mirrorTopicUsage)
	cmd.Flags().BoolVar(&applications, "applications", false, "accept the applications and writes that this cluster has stopped for another")
	return e.Destructive(cmd, confirm)
}

func newMirrorDelete(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Delete this link?"}
	cmd := &cobra.Command{
		Use:   "delete NAME",
		Short: "Delete a link whose topics are all promoted or deleted",
		Long: `Delete a link and its credentials. Its promoted topics stay, with the record of their promotion, but
later writes at the source are no longer reported.`,
		Example: "  stele mirror delete east",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if confirm.Previewing {
				return previewMirrorChange(e, cmd, args[0], nil,
					"delete the link and its credentials, provided that all its topics are promoted")
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				if err := mirror.Delete(ctx, client, args[0]); err != nil {
					return err
				}
				return e.ShowLine(map[string]any{"deleted": args[0]}, "The link %s is deleted.", args[0])
			})
		},
	}
	return e.Destructive(cmd, confirm)
}

// previewMirrorChange prints the state and the lag of the named topics, or of all topics of the link, and then
// the change.
func previewMirrorChange(e *command.Env, cmd *cobra.Command, link string, topics []string, change string) error {
	return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
		mirrors, err := findMirrors(ctx, e, client, extension.MirrorQuery{Link: link, Topics: topics})
		if err != nil {
			return err
		}
		// With --output json, the status would be a second document.
		if e.Output != "json" {
			if err := showMirrors(e, mirrors); err != nil {
				return err
			}
		}
		return e.ShowPreview(change)
	})
}
