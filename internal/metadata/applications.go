package metadata

import (
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// Applications returns the applications that `stele apply` has stored. The caller must not modify them.
func (i *Image) Applications() extension.Applications { return i.applications }

// withApplication returns a copy of all in which an application has the stored value. A nil value removes it.
func withApplication(all extension.Applications, name string, value *string) extension.Applications {
	all = slices.DeleteFunc(slices.Clone(all), func(a extension.Application) bool { return a.Name == name })
	if value == nil {
		return all
	}
	application, err := extension.ParseApplication(name, *value)
	if err != nil {
		// Only a controller of Apache Kafka or of an earlier release stores an invalid value. It must not stop the replay.
		return all
	}
	at, _ := slices.BinarySearchFunc(all, name, func(a extension.Application, name string) int { return strings.Compare(a.Name, name) })
	return slices.Insert(all, at, application)
}
