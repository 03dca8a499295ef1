package config

import (
	"cmp"
	"errors"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// The conventions of the apache/kafka container image (KIP-975).
const (
	// ContainerFile is where a properties file is mounted.
	ContainerFile = "/mnt/shared/config/server.properties"

	containerSecrets   = "/etc/kafka/secrets"
	containerData      = "/var/lib/kafka/data"
	containerClusterID = "5L6g3nShT-eMCtK--X86sw"
)

// kafkaDataDirs are the directories that Kafka's image uses if log.dirs is not set. They exist in Stele's image only if
// a volume is mounted there.
var kafkaDataDirs = []string{"/tmp/kraft-combined-logs", "/tmp/kafka-logs"}

// jvmVariables configure the JVM and its logging, and are not settings. See also optionVariables.
var jvmVariables = regexp.MustCompile(`^KAFKA_(VERSION|JMX_(HOSTNAME|PORT)|(TOOLS_)?LOG4J_.*)$`)

// secretVariables name a file in containerSecrets. The setting gets its path, or for a password its content.
var secretVariables = map[string]string{
	"KAFKA_SSL_KEYSTORE_FILENAME":      "ssl.keystore.location",
	"KAFKA_SSL_TRUSTSTORE_FILENAME":    "ssl.truststore.location",
	"KAFKA_SSL_KEY_CREDENTIALS":        "ssl.key.password",
	"KAFKA_SSL_KEYSTORE_CREDENTIALS":   "ssl.keystore.password",
	"KAFKA_SSL_TRUSTSTORE_CREDENTIALS": "ssl.truststore.password",
}

// readContainerEnv applies CLUSTER_ID and the KAFKA_ variables.
func (b *Broker) readContainerEnv(src Sources) (warnings []Warning, err error) {
	for _, pair := range slices.Sorted(slices.Values(src.Env)) {
		variable, value, _ := strings.Cut(pair, "=")
		source, name := "environment "+variable, secretVariables[variable]
		switch {
		case variable == "CLUSTER_ID":
			name = "cluster.id"
		case !strings.HasPrefix(variable, "KAFKA_") || slices.Contains(optionVariables, variable):
			continue
		case jvmVariables.MatchString(variable):
			warnings = append(warnings, Warning{"environment", variable, "ignored: there is no JVM"})
			continue
		case name == "":
			name = envName(strings.TrimPrefix(variable, "KAFKA_"))
			// Kafka's image writes the value to a properties file, so it may have escapes and continued lines.
			if parsed := ParseProperties("name=" + value); len(parsed) == 1 {
				value = parsed[0].Value
			}
		case strings.HasSuffix(name, ".location"):
			value = path.Join(containerSecrets, value)
		default:
			text, err := src.ReadFile(path.Join(containerSecrets, value))
			if err != nil {
				return warnings, &SourceError{source, err}
			}
			value = strings.TrimRight(string(text), "\r\n")
		}
		b.given[name] = given{value, source}
	}
	return warnings, nil
}

var listenerHost = regexp.MustCompile(`://(\[[^\]]*\]|[^:,]*):`)

// setContainerDefaults makes a node reachable from outside its container, and keeps its data in a volume.
func (b *Broker) setContainerDefaults(src Sources) {
	set := func(key BrokerKey, value string, unless ...BrokerKey) {
		if !slices.ContainsFunc(append(unless, key), b.IsSet) {
			b.given[key.Name()] = given{value, "container default"}
		}
	}
	if advertised, ok := b.Given("advertised.listeners"); ok {
		listeners := listenerHost.ReplaceAllString(advertised, "://:")
		if b.HasRole("controller") && !b.IsSet(ControllerListenerNames) && !strings.Contains(listeners, "CONTROLLER:") {
			listeners += ",CONTROLLER://127.0.0.1:9093"
		}
		set(Listeners, listeners)
	} else if !b.IsSet(Listeners) {
		set(Listeners, "PLAINTEXT://:9092,CONTROLLER://127.0.0.1:9093")
		set(AdvertisedListeners, "PLAINTEXT://localhost:9092")
	}
	set(HTTPListen, ":9644")
	for _, dir := range kafkaDataDirs {
		if _, err := src.ReadFile(dir); !errors.Is(err, fs.ErrNotExist) {
			set(LogDirs, dir, LogDir)
		}
	}
	set(LogDirs, containerData, LogDir)
	// A directory that was formatted with another ID, such as a random one, keeps it.
	if dirs := b.LogDirs(); len(dirs) > 0 {
		if _, err := src.ReadFile(path.Join(b.MetadataDir(), "meta.properties")); err != nil {
			set(ClusterID, cmp.Or(src.ClusterID, containerClusterID))
		}
	}
}
