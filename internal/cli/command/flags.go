package command

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
)

// NamesOf converts the values that a flag accepts to strings.
func NamesOf[T ~string](values []T) (names []string) {
	for _, value := range values {
		names = append(names, string(value))
	}
	return names
}

// CompleteFlag makes the shell offer a fixed list of values for a flag.
func CompleteFlag(cmd *cobra.Command, flag string, values ...string) {
	_ = cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp))
}

// plainName matches the names that no shell expands, and that cannot be taken for a flag.
var plainName = regexp.MustCompile(`^[\w.][\w.:/@+-]*$`)

// SafeCompletions removes the names that a shell could interpret. Any client can name a group, and Bash expands the
// offered words, so a name with backticks would run as a command of the administrator who presses TAB.
func SafeCompletions(names []string) []string {
	return slices.DeleteFunc(names, func(name string) bool {
		// Cobra's scripts print a word with this prefix as help.
		return !plainName.MatchString(name) || strings.HasPrefix(name, "_activeHelp_")
	})
}

// ParseStates validates state names, ignoring case. A broker would return an empty list for an unknown state.
func ParseStates(texts, known []string) ([]string, error) {
	var states []string
	for _, text := range texts {
		at := slices.IndexFunc(known, func(state string) bool { return strings.EqualFold(state, text) })
		if at < 0 {
			return nil, Usagef("--state %s: use %s", text, strings.Join(known, ", "))
		}
		states = append(states, known[at])
	}
	return states, nil
}

// ParsePosition is admin.ParsePosition with a usage error.
func ParsePosition(text string, now time.Time) (admin.Position, error) {
	position, err := admin.ParsePosition(text, now)
	if err != nil {
		return position, AsUsage(err)
	}
	return position, nil
}

// ShortPath returns the command path without "stele", with which every error already begins.
func ShortPath(cmd *cobra.Command) string { return strings.TrimPrefix(cmd.CommandPath(), "stele ") }

// ParserName matches the prefix of strconv errors, which is noise to users.
var ParserName = regexp.MustCompile(`strconv\.\w+: parsing ".*": `)

// ParseSettings reads name=value pairs. A value with a unit, such as 7d, becomes Kafka's number.
func ParseSettings(settings []string) (map[string]*string, error) {
	configs := map[string]*string{}
	for _, setting := range settings {
		name, value, ok := strings.Cut(setting, "=")
		if name = strings.TrimSpace(name); !ok || name == "" {
			return nil, Usagef("%q is not a setting: write name=value, such as retention.ms=7d", setting)
		}
		if _, twice := configs[name]; twice {
			return nil, Usagef("%s is given twice", name)
		}
		plain, err := config.PlainValue(name, value)
		if err != nil {
			return nil, AsUsage(err)
		}
		configs[name] = &plain
	}
	return configs, nil
}

// AcceptDays lets each flag for a duration in a tree of commands also take days, as in 7d.
func AcceptDays(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(flag *pflag.Flag) {
		if flag.Value.Type() == "duration" {
			flag.Value = durationWithDays{flag.Value}
			// The help hides a default of zero only if it knows the type, or the text is "0".
			if flag.DefValue == "0s" {
				flag.DefValue = "0"
			}
		}
	})
	for _, child := range cmd.Commands() {
		AcceptDays(child)
	}
}

type durationWithDays struct{ pflag.Value }

func (d durationWithDays) Set(text string) error {
	duration, err := humanize.ParseDuration(text)
	if err != nil {
		return errors.New("expected a duration such as 30s, 12h or 7d")
	}
	return d.Value.Set(duration.String())
}
