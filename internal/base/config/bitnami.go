package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// bitnamiPrefix starts the variables with which Bitnami's image sets any of Kafka's settings.
const bitnamiPrefix = "KAFKA_CFG_"

// bitnamiSettings are Bitnami's other variables that stand for exactly one setting.
var bitnamiSettings = map[string]string{
	"KAFKA_KRAFT_CLUSTER_ID": "cluster.id",
	"KAFKA_TLS_CLIENT_AUTH":  "ssl.client.auth",
}

// bitnamiSecurity has the variables from which Bitnami's scripts derive users and TLS settings. Stele rejects them.
var bitnamiSecurity = []struct {
	variables *regexp.Regexp
	advice    string
}{
	{
		regexp.MustCompile(`^KAFKA_(CLIENT|BROKER|INTER_BROKER|CONTROLLER)_(USER|PASSWORD)S?(_FILE)?$`),
		"define the users in KAFKA_CFG_LISTENER_NAME_<LISTENER>_PLAIN_SASL_JAAS_CONFIG",
	},
	{
		regexp.MustCompile(`^KAFKA_TLS_\w+_CLIENT_AUTH$`),
		"set KAFKA_CFG_LISTENER_NAME_<LISTENER>_SSL_CLIENT_AUTH",
	},
	{
		regexp.MustCompile(`^KAFKA_(CERTIFICATE_PASSWORD|TLS_TYPE|TLS_TRUSTSTORE_FILE)(_FILE)?$`),
		"set KAFKA_CFG_SSL_KEYSTORE_LOCATION and KAFKA_CFG_SSL_TRUSTSTORE_LOCATION, each with its _TYPE and _PASSWORD",
	},
}

func isBitnamiVariable(variable string) bool {
	return strings.HasPrefix(variable, bitnamiPrefix) || bitnamiSettings[variable] != ""
}

// readBitnamiEnv applies the variables of Bitnami's image. It returns a *SourceError for those that it cannot apply.
func (b *Broker) readBitnamiEnv(src Sources) error {
	isForBitnami := false
	allInput := fmt.Sprint(src.File, src.Env, src.Set)
	for _, pair := range slices.Sorted(slices.Values(src.Env)) {
		variable, value, _ := strings.Cut(pair, "=")
		if value == "" && !isBitnamiVariable(variable) {
			continue // Compose defines an empty variable for ${USERS:-}
		}
		source := "environment " + variable
		// A setting can take its value from any variable, as in ${env:KAFKA_CLIENT_PASSWORD}, which then has an effect.
		isReferenced := strings.Contains(allInput, ":"+variable+"}")
		for _, unsupported := range bitnamiSecurity {
			if unsupported.variables.MatchString(variable) && !isReferenced {
				return &SourceError{source, fmt.Errorf("this variable of Bitnami's image would have no effect: %s, "+
					"and remove the variable; or let `stele init` write secure settings", unsupported.advice)}
			}
		}
		if !isBitnamiVariable(variable) {
			continue
		}
		isForBitnami = true
		name, hasOwnName := bitnamiSettings[variable]
		if !hasOwnName {
			name = envName(strings.TrimPrefix(variable, bitnamiPrefix))
		}
		b.given[name] = given{propertyValue(value), source}
	}
	// Unlike Kafka, Bitnami's image requires client certificates by default. Kafka's default would let anyone in.
	if _, isSet := b.given["ssl.client.auth"]; isForBitnami && !isSet {
		b.given["ssl.client.auth"] = given{"required", "default of Bitnami's image"}
	}
	return nil
}
