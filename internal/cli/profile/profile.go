// Package profile has `stele profile`, which stores the address and the credentials of a cluster under a name.
package profile

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/properties"
	recordscmd "github.com/stelelog/stele/internal/cli/records"
)

// NewCommand returns `stele profile`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "profile",
		Short: "Keep the address and credentials of clusters under a name",
		Long: `Keep the address and credentials of clusters under a name.

Commands use the first of: --command-config, --profile, the environment variable
STELE_PROFILE, and the profile chosen with "profile use". --bootstrap-server overrides
the address. A profile is a Kafka client properties file that only you can read, under
stele/profiles in your configuration directory, or in $STELE_CONFIG_DIR/profiles.`,
		Example: `  stele profile create prod --from client.properties
  stele profile use prod
  stele topic list --profile staging`,
	}
	cmd.AddCommand(newProfileCreate(e), newProfileUse(e), newProfileList(e), newProfileShow(e), newProfileDelete(e))
	return cmd
}

// withProfiles adapts the body of a profile command.
func withProfiles(run func(s command.ProfileStore, args []string) error) func(*cobra.Command, []string) error {
	return func(_ *cobra.Command, args []string) error {
		s, err := command.OpenProfiles()
		if err != nil {
			return err
		}
		return run(s, args)
	}
}

// CompleteNames offers a shell the names of the stored profiles.
func CompleteNames(*cobra.Command, []string, string) (names []string, _ cobra.ShellCompDirective) {
	if s, err := command.OpenProfiles(); err == nil {
		names, _ = s.Names() // a completion cannot report an error
	}
	return command.SafeCompletions(names), cobra.ShellCompDirectiveNoFileComp
}

// profileOptions are the flags of profile create.
type profileOptions struct {
	from, ca, user, mechanism, passwordFile string
	registry                                string
	set                                     []string
	tls, replace                            bool
}

func newProfileCreate(e *command.Env) *cobra.Command {
	var o profileOptions
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a profile from a client properties file or from flags",
		Long: `Create a profile from a Kafka client properties file, from flags, or both. Key and trust
stores are not copied; the profile keeps their absolute paths. With --user, the password
comes from a prompt, standard input or --password-file.

With a schema registry, commands decode Avro, Protobuf and JSON Schema records. Its
credentials are the settings basic.auth.user.info or bearer.auth.token, and its TLS
settings start with schema.registry.ssl.`,
		Example: `  stele profile create prod --from client.properties
  stele profile create prod -b kafka.example.com:9093 --ca ca.pem --user ann
  stele profile create local -b 127.0.0.1:9092 --set client.id=ann
  stele profile create local --schema-registry http://127.0.0.1:8081 --replace`,
		Args: cobra.ExactArgs(1),
	}
	cmd.RunE = withProfiles(func(s command.ProfileStore, args []string) error {
		name := args[0]
		if !command.ProfileName.MatchString(name) {
			return command.Usagef("profile name %q: use up to 64 letters, digits, dots, dashes and underscores", name)
		}
		if _, err := os.Stat(s.Path(name)); err == nil && !o.replace {
			return fmt.Errorf("profile %s exists: choose another name, or add --replace", name)
		}
		settings, err := profileSettings(cmd.Context(), e, o, cmd.Flags().Changed("bootstrap-server"))
		if err != nil {
			return err
		}
		checked, err := clientconfig.New(settings)
		if err != nil {
			return command.Usagef("profile %s: %w", name, err)
		}
		checked.Close()
		if _, err := recordscmd.NewRegistry(checked.Properties, ""); err != nil {
			return err
		}
		if err := properties.WritePrivate(s.Path(name), properties.Format(settings)); err != nil {
			return err
		}
		if e.Output == "json" {
			return e.Done("created", name)
		}
		e.PrintLine("created profile %s; select it with `stele profile use %s` or --profile %s", name, name, name)
		return nil
	})
	flags := cmd.Flags()
	flags.StringVar(&o.from, "from", "", "Kafka client properties file to copy")
	flags.BoolVar(&o.tls, "tls", false, "use TLS, trusting the system's CAs")
	flags.StringVar(&o.ca, "ca", "", "use TLS, trusting the CAs in this PEM file")
	flags.StringVarP(&o.user, "user", "u", "", "authenticate with this user name and a password")
	flags.StringVar(&o.mechanism, "mechanism", "SCRAM-SHA-512", "for --user: SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN")
	flags.StringVar(&o.passwordFile, "password-file", "", "file whose first line is the password")
	flags.StringVar(&o.registry, "schema-registry", "", "URL of a schema registry to use instead of the cluster's own")
	flags.StringArrayVarP(&o.set, "set", "s", nil, "client setting name=value; may be repeated")
	flags.BoolVar(&o.replace, "replace", false, "replace the profile if it exists")
	return cmd
}

func profileSettings(
	ctx context.Context, e *command.Env, o profileOptions, bootstrapGiven bool,
) (map[string]string, error) {
	settings := map[string]string{}
	if from := cmp.Or(o.from, e.CommandConfig); from != "" {
		var err error
		if settings, err = command.ReadProperties(from); err != nil {
			return nil, command.Usagef("--from: %w", err)
		}
	}
	if bootstrapGiven || settings["bootstrap.servers"] == "" {
		settings["bootstrap.servers"] = strings.Join(e.Bootstrap, ",")
	}
	if o.registry != "" {
		settings[command.RegistryURL] = o.registry
	}
	if o.ca != "" {
		settings["ssl.truststore.type"], settings["ssl.truststore.location"] = "PEM", o.ca
		delete(settings, "ssl.truststore.password")
	}
	if o.user != "" {
		mechanism := strings.ToUpper(o.mechanism)
		if !slices.Contains([]string{"SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"}, mechanism) {
			return nil, command.Usagef("--mechanism %s: use SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN; for others, "+
				"use --from", o.mechanism)
		}
		password, err := e.ReadPassword(ctx, o.user, o.passwordFile, false)
		if err != nil {
			return nil, err
		}
		settings["sasl.mechanism"] = mechanism
		settings["sasl.jaas.config"] = properties.JAASConfig(mechanism, o.user, password)
	} else if o.passwordFile != "" {
		return nil, command.Usagef("--password-file needs --user")
	}
	protocol := strings.ToUpper(settings["security.protocol"])
	useTLS := o.tls || o.ca != "" || strings.Contains(protocol, "SSL")
	switch useSASL := o.user != "" || strings.HasPrefix(protocol, "SASL"); {
	case useSASL && useTLS:
		settings["security.protocol"] = "SASL_SSL"
	case useSASL:
		settings["security.protocol"] = "SASL_PLAINTEXT"
	case useTLS:
		settings["security.protocol"] = "SSL"
	}
	for _, setting := range o.set {
		name, value, ok := strings.Cut(setting, "=")
		if !ok || name == "" {
			return nil, command.Usagef("--set: write name=value")
		}
		settings[name] = value
	}
	for name, value := range settings {
		if strings.HasSuffix(name, ".location") && value != "" && !strings.Contains(value, "${") {
			absolute, err := filepath.Abs(strings.TrimSpace(value))
			if err != nil {
				return nil, err
			}
			settings[name] = absolute
		}
	}
	return settings, nil
}

func newProfileUse(e *command.Env) *cobra.Command {
	var none bool
	cmd := &cobra.Command{
		Use:   "use NAME",
		Short: "Choose the profile that commands use by default",
		Example: `  stele profile use prod
  stele profile use --none`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: CompleteNames,
		RunE: withProfiles(func(s command.ProfileStore, args []string) error {
			if none == (len(args) == 1) {
				return command.Usagef("profile use: give a NAME or --none")
			}
			name := strings.Join(args, "")
			if _, err := s.Read(name); err != nil && !none {
				return err
			}
			if err := s.SetCurrent(name); err != nil {
				return err
			}
			if other := s.Selected(""); other != name {
				fmt.Fprintf(e.Err, "note: STELE_PROFILE=%s takes precedence in this shell\n", other)
			}
			return e.Done("using", cmp.Or(name, "no profile"))
		}),
	}
	cmd.Flags().BoolVar(&none, "none", false, "use no profile by default")
	return cmd
}

// profileView is a profile without its secrets.
type profileView struct {
	Name     string            `json:"name"`
	Current  bool              `json:"current"`
	Path     string            `json:"path"`
	User     string            `json:"user,omitempty"`
	Settings map[string]string `json:"settings"`
}

var (
	// publicSetting matches the settings whose values are shown. Any other could be the secret of some plug-in.
	publicSetting = regexp.MustCompile(`^(bootstrap\.servers|client\.(id|rack)|group\.id|sasl\.mechanism|` +
		`sasl\.kerberos\.service\.name|ssl\.cipher\.suites|.*\.(protocols?|location|type|algorithm|class|ms))$`)
	jaasUser = regexp.MustCompile(`^\s*\S+\s+required\s+(?:username|principal)\s*=\s*["']([^"']*)`)
)

func viewProfile(e *command.Env, s command.ProfileStore, name string) (profileView, error) {
	settings, err := s.Read(name)
	view := profileView{Name: name, Current: name == s.Selected(e.Profile), Path: s.Path(name), Settings: settings}
	if match := jaasUser.FindStringSubmatch(settings["sasl.jaas.config"]); match != nil {
		view.User = match[1]
	}
	for setting, value := range settings {
		urlWithoutPassword := setting == command.RegistryURL && !strings.Contains(value, "@")
		if !publicSetting.MatchString(setting) && !urlWithoutPassword {
			settings[setting] = "(hidden)"
		}
	}
	return view, err
}

func newProfileList(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List profiles",
		Example: "  stele profile list",
		Args:    cobra.NoArgs,
		RunE: withProfiles(func(s command.ProfileStore, _ []string) error {
			names, err := s.Names()
			if err != nil {
				return err
			}
			views := []profileView{}
			t := command.Table{Header: []string{"PROFILE", "CURRENT", "BOOTSTRAP", "PROTOCOL", "USER"}}
			for _, name := range names {
				view, err := viewProfile(e, s, name)
				if err != nil {
					return err
				}
				views = append(views, view)
				t.Add(name, map[bool]string{true: "*"}[view.Current], view.Settings["bootstrap.servers"],
					cmp.Or(view.Settings["security.protocol"], "PLAINTEXT"), humanize.Text(view.User))
			}
			return e.Show(views, t)
		}),
	}
}

func newProfileShow(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "show [NAME]",
		Short: "Show the settings of a profile, without secrets",
		Example: `  stele profile show
  stele profile show prod`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: CompleteNames,
		RunE: withProfiles(func(s command.ProfileStore, args []string) error {
			name := cmp.Or(strings.Join(args, ""), s.Selected(e.Profile))
			if name == "" {
				return command.Usagef("profile show: no profile is in use; give a NAME")
			}
			view, err := viewProfile(e, s, name)
			if err != nil {
				return err
			}
			e.PrintLine("profile %s, in %s", name, view.Path)
			t := command.Table{Header: []string{"SETTING", "VALUE"}}
			for _, setting := range slices.Sorted(maps.Keys(view.Settings)) {
				t.Add(setting, view.Settings[setting])
			}
			return e.Show(view, t)
		}),
	}
}

func newProfileDelete(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Delete this profile?"}
	cmd := &cobra.Command{
		Use:               "delete NAME",
		Short:             "Delete a profile",
		Example:           "  stele profile delete staging",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: CompleteNames,
		RunE: withProfiles(func(s command.ProfileStore, args []string) error {
			name := args[0]
			if _, err := s.Read(name); err != nil {
				return err
			}
			if confirm.Previewing {
				return e.ShowPreview("delete profile " + name + ", which is the file " + s.Path(name))
			}
			if s.Current() == name {
				if err := s.SetCurrent(""); err != nil {
					return err
				}
			}
			if err := os.Remove(s.Path(name)); err != nil {
				return err
			}
			return e.Done("deleted", name)
		}),
	}
	return e.Destructive(cmd, confirm)
}
