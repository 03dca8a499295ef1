package serve

import (
	"regexp"
	"strings"

	"github.com/spf13/pflag"

	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/datadir"
)

// formatFlags are the flags of `stele storage format` that `kafka-storage.sh format` also has, under the same names.
type formatFlags struct {
	datadir.FormatOptions
	release string
}

func (f *formatFlags) register(flags *pflag.FlagSet) {
	flags.BoolVar(&f.Standalone, "standalone", false,
		"make this node the only initial voter of a dynamic quorum; use on one node only")
	flags.StringVarP(&f.InitialControllers, "initial-controllers", "I", "",
		"initial voters of a dynamic quorum, as ID@HOST:PORT:DIRECTORY_ID,...; the same on every controller")
	flags.BoolVarP(&f.NoInitialControllers, "no-initial-controllers", "N", false,
		"make this controller wait until it is added to a dynamic quorum")
	flags.StringArrayVarP(&f.ScramCredentials, "add-scram", "S", nil,
		"initial SCRAM user, as SCRAM-SHA-256=[name=USER,password=PASSWORD]; may be repeated")
	flags.StringVarP(&f.release, "release-version", "r", "",
		"metadata.version of the new cluster as a Kafka release, such as 4.0 or 3.9-IV0")
	flags.BoolVarP(&f.IgnoreFormatted, "ignore-formatted", "g", false,
		"succeed if the directories are already formatted")
}

// options returns the options after the flags have been parsed.
func (f *formatFlags) options() (datadir.FormatOptions, error) {
	o := f.FormatOptions
	if f.release == "" {
		return o, nil
	}
	// As in Kafka, a patch version does not count, and a release stands for its last level.
	name := patchVersion.ReplaceAllString(f.release, "$1")
	for level := metadata.LevelLatest; level >= metadata.LevelMin; level-- {
		if level.String() == name || strings.HasPrefix(level.String(), name+"-") {
			o.MetadataVersion = level
			return o, nil
		}
	}
	return o, command.Usagef("--release-version %s: supported versions are %s to %s", f.release, metadata.LevelMin,
		metadata.LevelLatest)
}

var patchVersion = regexp.MustCompile(`^(\d+\.\d+)\.\d+$`)

// kafkaFormatArgs are the arguments of `kafka-storage.sh format`.
type kafkaFormatArgs struct {
	options           datadir.FormatOptions
	clusterID, config string
}

// parseKafkaFormatArgs parses the arguments of `kafka-storage.sh format`. source names them in errors.
func parseKafkaFormatArgs(source string, args []string) (parsed kafkaFormatArgs, err error) {
	var f formatFlags
	flags := newToolFlags(source)
	f.register(flags)
	flags.BoolVarP(&f.Standalone, "s", "s", false, "") // in `stele storage format`, -s is --set
	flags.StringVarP(&parsed.clusterID, "cluster-id", "t", "", "")
	flags.StringVarP(&parsed.config, "config", "c", "", "")
	const advice = "the options of `stele storage format` are supported; set features afterwards with " +
		"`stele cluster features`"
	if err := flags.Parse(args); err != nil {
		return parsed, command.Usagef("%s: %w; %s", source, err, advice)
	}
	if flags.NArg() > 0 { // not shown, because it may be the rest of a password
		return parsed, command.Usagef("%s: a word belongs to no option; %s", source, advice)
	}
	parsed.options, err = f.options()
	if err != nil {
		return parsed, command.Usagef("%s: %w", source, err)
	}
	return parsed, nil
}

// formatVariable holds arguments of `kafka-storage.sh format`, with which a container formats its new directories.
const formatVariable = "STORAGE_FORMAT_ARGS"

// containerFormatArgs parses formatVariable. A shell would remove quotes around a value, so this does too.
func containerFormatArgs(text string) (kafkaFormatArgs, error) {
	args := strings.Fields(text)
	for i := range args {
		args[i] = quotedValue.ReplaceAllString(args[i], "$1$2$3")
	}
	return parseKafkaFormatArgs(formatVariable, args)
}

var quotedValue = regexp.MustCompile(`^(--[a-z-]+=)?(?:"(.*)"|'(.*)')$`)
