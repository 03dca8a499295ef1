package command

import (
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/config"
)

// NodeSettings says where the settings of a node come from, for `stele serve` and the commands that read its files.
type NodeSettings struct {
	ConfigFile string
	Set        []string
	dataDir    string
	DirGiven   bool // --data-dir was set explicitly

	// Only the compatible image sets the remaining fields.

	Environ   []string // replaces the process's environment, unless it is nil
	ClusterID string   // see config.Sources.ClusterID
}

// Sources returns the inputs of the configuration, except for the file.
func (o NodeSettings) Sources() config.Sources {
	sources := config.Sources{
		Set: o.Set, Env: o.Environ, DataDir: o.dataDir, ReadFile: os.ReadFile, ClusterID: o.ClusterID,
	}
	if sources.Env == nil {
		sources.Env = os.Environ()
	}
	sources.Container = sources.Getenv("STELE_CONTAINER") == "true"
	return sources
}

// Parse reads and validates the settings. Its errors are usage errors.
func (o NodeSettings) Parse() (*config.Broker, []config.Warning, error) {
	sources := o.Sources()
	if sources.Container && !o.DirGiven {
		sources.DataDir = ""
	}
	if sources.Container {
		file, err := sources.ContainerFile(o.ConfigFile)
		if err != nil {
			return nil, nil, AsUsage(err)
		}
		o.ConfigFile = file
	}
	sources.FileName = o.ConfigFile
	if o.IsDevelopment() {
		// In development, a new group need not wait for more members.
		sources.File, sources.FileName = "group.initial.rebalance.delay.ms=0", "default"
	} else if o.ConfigFile != "" {
		text, err := os.ReadFile(o.ConfigFile)
		if err != nil {
			return nil, nil, Usagef("--config: %w", err)
		}
		sources.File = string(text)
	}
	c, warnings, err := config.Parse(sources)
	if err != nil {
		return nil, warnings, AsUsage(err)
	}
	// a deliberate override
	set := slices.ContainsFunc(o.Set, func(s string) bool { return strings.HasPrefix(s, "log.dirs=") })
	if dirs, _ := c.Given("log.dirs"); o.DirGiven && !set && dirs != o.dataDir {
		warnings = append(warnings, config.Warning{
			Source: "--data-dir", Name: "log.dirs",
			Message: "ignored because log.dirs or log.dir is set; use --set log.dirs=" + o.dataDir + " to override it",
		})
	}
	return c, warnings, nil
}

// IsDevelopment reports whether the node is unconfigured: it has no file, no --set and no quorum in its environment.
func (o NodeSettings) IsDevelopment() bool {
	return o.ConfigFile == "" && len(o.Set) == 0 && !slices.ContainsFunc(o.Sources().Env, setsQuorum)
}

func setsQuorum(variable string) bool { return strings.Contains(variable, "_CONTROLLER_QUORUM_") }

// AddFlags registers the flags that supply a node's settings.
func (o *NodeSettings) AddFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVarP(&o.ConfigFile, "config", "c", "", "properties file")
	flags.StringArrayVarP(&o.Set, "set", "s", nil, "setting name=value; may be repeated")
	flags.StringVarP(&o.dataDir, "data-dir", "d", "./stele-data", "data directory, unless log.dirs is set")
}
