package config

import (
	"regexp"
	"strings"
)

// applicationPrefix begins the cluster-wide setting in which `stele apply` stores an application. As a setting, the entry
// is in every backup, and neither a node of an earlier release nor Apache Kafka drops it from the metadata.
const applicationPrefix = "application."

// applicationName has no dot, so that the default prefix "billing." cannot select the groups of another application.
var applicationName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,199}$`)

// IsApplicationName reports whether a name has up to 200 letters, digits, dashes and underscores.
func IsApplicationName(name string) bool { return applicationName.MatchString(name) }

// ApplicationSetting returns the name of the setting that stores an application.
func ApplicationSetting(application string) string { return applicationPrefix + application }

// ApplicationOf is the inverse of ApplicationSetting. It returns false for any other setting.
func ApplicationOf(setting string) (application string, ok bool) {
	application, ok = strings.CutPrefix(setting, applicationPrefix)
	return application, ok && IsApplicationName(application)
}

// lookupNamed returns the definition of a setting whose name includes a name that an operator has chosen.
func lookupNamed(setting string) (*Def, bool) {
	if _, isApplication := ApplicationOf(setting); isApplication {
		return &Def{
			Name: setting, Type: String, Scope: ClusterWide,
			Doc: "Stele only: an application and what is expected of it, as `stele apply` has stored it.",
		}, true
	}
	if receiver, isReceiver := receiverOf(setting); isReceiver {
		ofKind, _ := BrokerDef(ReceiverSetting(ReceiverKind(receiver)))
		named := *ofKind
		named.Name = setting
		return &named, true
	}
	return nil, false
}
