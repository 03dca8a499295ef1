// Package schemas has `stele schema`, which shows and changes the contents of a schema registry.
package schemas

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/registry"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/records"
)

// NewCommand returns `stele schema`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "schema",
		Short: "List, compare, check and register the schemas of records",
		Long: `List, compare, check and register Avro, Protobuf and JSON schemas.

A schema registry keeps the versions of a schema under a name, the subject. The values of the topic
orders have the subject orders-value, and its keys orders-key. These commands use the cluster's own
registry, unless the profile names another.`,
		Example: `  stele schema register orders-value order.avsc
  stele schema show orders-value`,
	}
	cmd.AddCommand(newListCommand(e), newShowCommand(e), newCompareCommand(e), newCheckCommand(e), newRegisterCommand(e),
		newLevelCommand(e), newDeleteCommand(e), newImportCommand(e))
	return cmd
}

// withRegistry returns the RunE of a command that uses the profile's registry, or else the built-in one.
func withRegistry(
	e *command.Env, work func(ctx context.Context, client registry.Client, args []string) error,
) func(*cobra.Command, []string) error {
	run := func(cmd *cobra.Command, args []string) error {
		settings, err := e.ClientSettings(cmd.Flags().Changed("bootstrap-server"))
		if err != nil {
			return err
		}
		other, err := records.OtherRegistry(settings, "")
		if err != nil {
			return err
		}
		if other != nil {
			ctx, cancel := context.WithTimeout(cmd.Context(), command.Ordinary.Total)
			defer cancel()
			return work(ctx, registry.ClientOf(other), args)
		}
		return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
			return work(ctx, registry.NewClient(client), args)
		})
	}
	return func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if registry.IsNotFound(err) {
			return fmt.Errorf("%s; `stele schema list` lists the subjects, such as orders-value for the topic orders",
				strings.TrimSuffix(err.Error(), "."))
		}
		return err
	}
}

// summary is the JSON form of a version, without its text.
type summary struct {
	Subject string `json:"subject"`
	Version int    `json:"version"`
	ID      int    `json:"id"`
	Type    string `json:"schemaType"`
}

func summarize(v registry.Version) summary {
	return summary{v.Subject, v.Version, v.ID, v.Type.String()}
}

func newListCommand(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "list [SUBJECT]",
		Short: "List the subjects with their latest versions, or all versions of one subject",
		Example: `  stele schema list
  stele schema list orders-value`,
		Args: cobra.MaximumNArgs(1),
		RunE: withRegistry(e, func(ctx context.Context, client registry.Client, args []string) (err error) {
			subjects, numbers := args, []int{payload.Latest}
			if len(args) == 0 {
				subjects, err = client.Subjects(ctx, false)
			} else {
				numbers, err = client.Versions(ctx, args[0], false)
			}
			if err != nil {
				return err
			}
			if len(subjects) == 0 {
				return e.ShowLine([]summary{}, "There is no subject that you may read. `stele schema register` adds one.")
			}
			var listed []summary
			table := command.Table{Header: []string{"SUBJECT", "VERSION", "ID", "TYPE"}}
			for _, subject := range subjects {
				for _, number := range numbers {
					v, err := client.Version(ctx, subject, number)
					if err != nil {
						return err
					}
					listed = append(listed, summarize(v))
					table.Add(v.Subject, v.Version, v.ID, v.Type.String())
				}
			}
			return e.Show(listed, table)
		}),
	}
}

func newShowCommand(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "show SUBJECT[@VERSION]|id:ID",
		Short: "Print a schema: the latest version of a subject, another version, or the one with an ID",
		Example: `  stele schema show orders-value
  stele schema show orders-value@2
  stele schema show id:17
  stele schema show orders-value --output json | jq --raw-output .schema > order.avsc`,
		Args: cobra.ExactArgs(1),
		RunE: withRegistry(e, func(ctx context.Context, client registry.Client, args []string) error {
			v, err := findVersion(ctx, client, args[0])
			if err != nil {
				return err
			}
			if e.Output == "json" {
				return e.JSON(v)
			}
			e.PrintLine("Version %d of the subject %s has the ID %d.", v.Version, v.Subject, v.ID)
			_, err = fmt.Fprint(e.Out, "\n", registry.Readable(v.Schema))
			return err
		}),
	}
}

func findVersion(ctx context.Context, client registry.Client, name string) (registry.Version, error) {
	if id, err := strconv.Atoi(strings.TrimPrefix(name, "id:")); err == nil && strings.HasPrefix(name, "id:") {
		return client.ByID(ctx, id)
	}
	subject, number := registry.ParseVersion(name)
	return client.Version(ctx, subject, number)
}

func newCompareCommand(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "compare SUBJECT[@VERSION] [SUBJECT[@VERSION]]",
		Short: "Show the differences between two versions, or between a version and the one before it",
		Example: `  stele schema compare orders-value
  stele schema compare orders-value@1 orders-value@4`,
		Args: cobra.RangeArgs(1, 2),
		RunE: withRegistry(e, func(ctx context.Context, client registry.Client, args []string) error {
			to, err := findVersion(ctx, client, args[len(args)-1])
			if err != nil {
				return err
			}
			var from registry.Version
			if len(args) == 2 {
				from, err = findVersion(ctx, client, args[0])
			} else {
				from, err = findPrevious(ctx, client, to)
			}
			if err != nil {
				return err
			}
			differences := registry.Differences(from, to)
			report := map[string]any{"from": summarize(from), "to": summarize(to), "differences": differences}
			if differences == "" || e.Output == "json" {
				return e.ShowLine(report, "%s@%d and %s@%d are the same.", from.Subject, from.Version, to.Subject, to.Version)
			}
			e.PrintLine("%s@%d (-) and %s@%d (+) differ.", from.Subject, from.Version, to.Subject, to.Version)
			_, err = fmt.Fprint(e.Out, "\n", differences)
			return err
		}),
	}
}

func findPrevious(ctx context.Context, client registry.Client, v registry.Version) (registry.Version, error) {
	numbers, err := client.Versions(ctx, v.Subject, false)
	if err != nil {
		return v, err
	}
	at, _ := slices.BinarySearch(numbers, v.Version)
	if at == 0 {
		return v, fmt.Errorf("the subject %s has no version before version %d", v.Subject, v.Version)
	}
	return client.Version(ctx, v.Subject, numbers[at-1])
}

const fileHelp = `

The file's name must end in .avsc for Avro, .proto for Protobuf, or .json for JSON Schema. Register the
schemas that it uses first. A Protobuf import refers to the latest version of the subject that has the
import's name, unless --reference says otherwise.`

func addReferenceFlag(cmd *cobra.Command, references *map[string]string) *cobra.Command {
	cmd.Flags().StringToStringVar(references, "reference", nil,
		"NAME=SUBJECT[@VERSION] for a type, an import or a $ref that another subject has; may be repeated")
	return cmd
}

func newCheckCommand(e *command.Env) *cobra.Command {
	var references map[string]string
	return addReferenceFlag(&cobra.Command{
		Use:     "check SUBJECT FILE",
		Short:   "Check whether a file could become the next version of a subject",
		Long:    "Check whether a file could become the next version of a subject. If not, the exit status is 1." + fileHelp,
		Example: "  stele schema check orders-value order.avsc",
		Args:    cobra.ExactArgs(2),
		RunE: withRegistry(e, func(ctx context.Context, client registry.Client, args []string) error {
			subject, path := args[0], args[1]
			schema, err := registry.ReadFile(path, references)
			if err != nil {
				return command.AsUsage(err)
			}
			if v, err := client.LookUp(ctx, subject, schema); err == nil {
				return e.ShowLine(map[string]any{"compatible": true}, "%s is version %d of the subject %s.", path, v.Version, subject)
			}
			problems, err := client.Check(ctx, subject, schema)
			if err != nil {
				return err
			}
			if len(problems) == 0 {
				return e.ShowLine(map[string]any{"compatible": true}, "%s can become the next version of the subject %s.", path, subject)
			}
			report := map[string]any{"compatible": false, "problems": problems}
			if err := e.ShowLine(report, "%s cannot become the next version of the subject %s:", path, subject); err != nil {
				return err
			}
			if e.Output != "json" {
				e.PrintIndented("  ", problems)
			}
			return fmt.Errorf("%s has %s", path, humanize.Plural(len(problems), "incompatible change"))
		}),
	}, &references)
}

func newRegisterCommand(e *command.Env) *cobra.Command {
	var references map[string]string
	return addReferenceFlag(&cobra.Command{
		Use:   "register SUBJECT FILE",
		Short: "Make a file the next version of a subject",
		Long:  "Make a file the next version of a subject, unless it is a version already." + fileHelp,
		Example: `  stele schema register orders-value order.avsc
  stele schema register shop/money.proto shop/money.proto
  stele schema register invoices-value invoice.avsc --reference shop.Address=address`,
		Args: cobra.ExactArgs(2),
		RunE: withRegistry(e, func(ctx context.Context, client registry.Client, args []string) error {
			schema, err := registry.ReadFile(args[1], references)
			if err != nil {
				return command.AsUsage(err)
			}
			v, err := client.Register(ctx, args[0], schema)
			if err != nil {
				return err
			}
			return e.ShowLine(summarize(v), "%s is version %d of the subject %s, with the ID %d.", args[1], v.Version, v.Subject, v.ID)
		}),
	}, &references)
}

func newLevelCommand(e *command.Env) *cobra.Command {
	var level string
	cmd := &cobra.Command{
		Use:   "level [SUBJECT]",
		Short: "Show or set the compatibility level of a subject, or the default for all subjects",
		Long: `Show or set the compatibility level, which says what a new version must be able to do.

  BACKWARD  read the records of the latest version; upgrade the consumers first (the default)
  FORWARD   write records that the latest version can read; upgrade the producers first
  FULL      both; upgrade in any order
  NONE      nothing

With _TRANSITIVE at its end, a level compares with all versions. Use that if consumers read old records.`,
		Example: `  stele schema level orders-value
  stele schema level orders-value --set FULL_TRANSITIVE
  stele schema level --set BACKWARD_TRANSITIVE`,
		Args: cobra.MaximumNArgs(1),
		RunE: withRegistry(e, func(ctx context.Context, client registry.Client, args []string) error {
			subject, owner := "", "subjects without a level of their own"
			if len(args) > 0 {
				subject, owner = args[0], "the subject "+args[0]
			}
			if level != "" {
				if err := client.SetLevel(ctx, subject, strings.ToUpper(level)); err != nil {
					return err
				}
			}
			inForce, err := client.Level(ctx, subject, true)
			if err != nil {
				return err
			}
			return e.ShowLine(map[string]string{"level": inForce}, "The compatibility level of %s is %s.", owner, inForce)
		}),
	}
	cmd.Flags().StringVar(&level, "set", "", "the new level")
	command.CompleteFlag(cmd, "set", registry.Levels...)
	return cmd
}

func newDeleteCommand(e *command.Env) *cobra.Command {
	var isPermanent bool
	confirm := &command.Confirmation{Question: "Delete?"}
	cmd := &cobra.Command{
		Use:   "delete SUBJECT[@VERSION]",
		Short: "Delete a subject, or one of its versions",
		Long: `Delete a subject, or one of its versions. New versions are no longer compared with a deleted version,
but its records can still be read. After --permanent they cannot.`,
		Example: `  stele schema delete orders-value@3
  stele schema delete test-value --permanent --yes`,
		Args: cobra.ExactArgs(1),
		RunE: withRegistry(e, func(ctx context.Context, client registry.Client, args []string) error {
			subject, number := registry.ParseVersion(args[0])
			numbers, err := client.Versions(ctx, subject, isPermanent)
			if err != nil {
				return err
			}
			what := fmt.Sprintf("the subject %s with %s", subject, humanize.Plural(len(numbers), "version"))
			if number != payload.Latest {
				if !slices.Contains(numbers, number) {
					return fmt.Errorf("the subject %s has no version %d; `stele schema list %[1]s` lists its versions", subject, number)
				}
				what = fmt.Sprintf("version %d of the subject %s", number, subject)
			}
			if isPermanent {
				what += ", so that its records cannot be decoded any more"
			}
			if confirm.Previewing {
				return e.ShowPreview("delete " + what)
			}
			if err := client.Delete(ctx, subject, max(0, number), isPermanent); err != nil {
				return err
			}
			return e.ShowLine(map[string]any{"deleted": args[0], "permanent": isPermanent}, "Deleted %s.", what)
		}),
	}
	cmd.Flags().BoolVar(&isPermanent, "permanent", false, "also forget the schemas' texts and IDs")
	return e.Destructive(cmd, confirm)
}

func newImportCommand(e *command.Env) *cobra.Command {
	var sourceConfig string
	var isDryRun bool
	cmd := &cobra.Command{
		Use:   "import URL",
		Short: "Copy all schemas of another registry into the cluster's own, with their IDs",
		Long: `Copy all schemas and compatibility levels of another registry into the cluster's own. The schemas keep
their IDs, so existing records stay readable. Import before any application registers a schema here,
because an ID that is taken stops the import. Run the command again to copy what is new.`,
		Example: `  stele schema import http://registry.example.com:8081
  stele schema import https://registry.example.com --source-config registry.properties`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			properties := map[string]string{}
			if sourceConfig != "" {
				if properties, err = command.ReadProperties(sourceConfig); err != nil {
					return command.Usagef("--source-config: %w", err)
				}
			}
			properties[command.RegistryURL] = args[0]
			// The file may be that of Confluent's client for Python.
			if authorities := properties["ssl.ca.location"]; authorities != "" {
				properties[command.RegistryPrefix+"ssl.truststore.type"] = "PEM"
				properties[command.RegistryPrefix+"ssl.truststore.location"] = authorities
			}
			source, err := records.NewRegistry(properties, "")
			if err != nil {
				return err
			}
			contents, err := registry.ClientOf(source).ReadAll(cmd.Context(), e.ThrottledProgress())
			if err != nil {
				return fmt.Errorf("read the other registry: %w; if it needs a login or a private CA, pass --source-config", err)
			}
			report := map[string]any{"versions": len(contents.Versions), "dryRun": isDryRun}
			versions := humanize.Plural(len(contents.Versions), "version")
			if isDryRun {
				return e.ShowLine(report, "The other registry has %s to import. Nothing was changed.", versions)
			}
			return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
				if err := registry.NewClient(client).Import(ctx, contents, e.ThrottledProgress()); err != nil {
					return err
				}
				return e.ShowLine(report, "The cluster's registry has the %s of the other registry, with the same IDs.", versions)
			})
		},
	}
	cmd.Flags().StringVar(&sourceConfig, "source-config", "", "properties file with the other registry's credentials and TLS settings")
	cmd.Flags().BoolVar(&isDryRun, "dry-run", false, "only read the other registry")
	return cmd
}
