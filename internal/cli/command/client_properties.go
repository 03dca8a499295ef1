package command

import "strings"

// SafeProducerSettings is the part of a client file that `stele apply` writes for a producer.
const SafeProducerSettings = `
# A producer waits for all in-sync replicas, and its retries neither repeat nor reorder records.
acks=all
enable.idempotence=true
`

// SafeConsumerSettings is the part of a client file that `stele apply` writes for a consumer.
const SafeConsumerSettings = `
# A consumer skips aborted transactions, and a new group starts at the oldest record.
isolation.level=read_committed
auto.offset.reset=earliest
`

// isWrittenByApply reports whether a client file has a property for the application, of which commands need not warn.
func isWrittenByApply(name, value string) bool {
	line := "\n" + name + "=" + value + "\n"
	return name == "group.id" || name == "application.id" || strings.Contains(SafeProducerSettings+SafeConsumerSettings, line)
}

// The client properties for a schema registry have the names that Confluent's Java serializers use.
const (
	RegistryPrefix = "schema.registry."
	RegistryURL    = RegistryPrefix + "url"
	// RegistryCredentials with the value InheritedCredentials makes a serializer log in with the password of its Kafka client.
	RegistryCredentials, InheritedCredentials = "basic.auth.credentials.source", "SASL_INHERIT"
)

// isRegistryProperty reports whether a client property is one that configures the client of a schema registry.
func isRegistryProperty(name, value string) bool {
	switch strings.TrimPrefix(name, RegistryPrefix) {
	case "basic.auth.user.info", "bearer.auth.token":
		return true
	case RegistryCredentials:
		return value == "USER_INFO" || value == "URL" || value == InheritedCredentials
	case "bearer.auth.credentials.source":
		return value == "STATIC_TOKEN"
	}
	return name == RegistryURL || strings.HasPrefix(name, RegistryPrefix+"ssl.")
}
