package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// The conventions of the apache/kafka container image (KIP-975).
const (
	containerSecrets   = "/etc/kafka/secrets"
	containerData      = "/var/lib/kafka/data"
	containerClusterID = "5L6g3nShT-eMCtK--X86sw"
)

// containerFiles are the paths at which the images of Apache, Confluent and Bitnami, and Stele's package, keep a node's
// properties file. Stele's images have none of them, so a file at such a path is the operator's.
var containerFiles = []string{
	"/mnt/shared/config/server.properties", "/etc/stele/server.properties",
	"/opt/kafka/config/server.properties", "/opt/kafka/config/kraft/server.properties",
	"/etc/kafka/kafka.properties", "/etc/kafka/server.properties", "/etc/kafka/kraft/server.properties",
	"/etc/kafka/docker/server.properties",
	"/bitnami/kafka/config/server.properties", "/opt/bitnami/kafka/config/server.properties",
	"/opt/bitnami/kafka/config/kraft/server.properties",
}

// ContainerFile returns the path of the properties file that a container reads, or "" if it has only variables. named is
// the path that the command line gives, or "". It fails if several files are mounted and none of them is named.
func (s Sources) ContainerFile(named string) (string, error) {
	// Start scripts name the file that Kafka's image generates from the variables. Stele reads the variables directly.
	isGenerated := slices.Contains(containerFiles, named) && !s.exists(named)
	if named != "" && !isGenerated {
		return named, nil
	}
	found := ""
	for _, file := range containerFiles {
		if !s.exists(file) {
			continue
		}
		if found != "" {
			return "", fmt.Errorf("both %s and %s are mounted, and one would be ignored: remove one of them", found, file)
		}
		found = file
	}
	return found, nil
}

// exists reports whether there is a file or a directory at a path, readable or not.
func (s Sources) exists(path string) bool {
	_, err := s.ReadFile(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// volumeDataDirs are the directories that Kafka's images use if log.dirs is not set. Each mount point exists in Stele's
// image only if a volume is mounted at it or below it.
var volumeDataDirs = []struct{ mountPoint, dir string }{
	{"/tmp/kraft-combined-logs", "/tmp/kraft-combined-logs"},
	{"/tmp/kafka-logs", "/tmp/kafka-logs"},
	{"/bitnami", "/bitnami/kafka/data"},
}

// containerDefault is the source of the values that setContainerDefaults gives.
const containerDefault = "container default"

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
		case isBitnamiVariable(variable): // applied last, because Bitnami's image prefers them
			continue
		case jvmVariables.MatchString(variable):
			warnings = append(warnings, Warning{"environment", variable, "ignored: there is no JVM"})
			continue
		case name == "":
			name = envName(strings.TrimPrefix(variable, "KAFKA_"))
			value = propertyValue(value)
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
	return warnings, b.readBitnamiEnv(src)
}

// propertyValue resolves escapes and continued lines. Kafka's images write a variable's value to a properties file.
func propertyValue(text string) string {
	if parsed := ParseProperties("name=" + text); len(parsed) == 1 {
		return parsed[0].Value
	}
	return text
}

var listenerHost = regexp.MustCompile(`://(\[[^\]]*\]|[^:,]*):`)

// setContainerDefaults makes a node reachable from outside its container, and keeps its data in a volume.
func (b *Broker) setContainerDefaults(src Sources) {
	set := func(key BrokerKey, value string, unless ...BrokerKey) {
		if !slices.ContainsFunc(append(unless, key), b.IsSet) {
			b.given[key.Name()] = given{value, containerDefault}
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
	for _, volume := range volumeDataDirs {
		if src.exists(volume.mountPoint) {
			set(LogDirs, volume.dir, LogDir)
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
