// Package extension declares everything that Stele adds to Apache Kafka's protocol and files: tagged fields (KIP-482),
// one API, and files in the log directories. docs/reference/extensions.md is generated from it.
//
// Start with [Version], which numbers every change, and with [Fields] and [Files].
//
// # Changing a format
//
// Old and new nodes run together during an upgrade, and a node may be downgraded. The bytes in testdata must therefore
// stay valid for ever.
//
//   - To add information that a receiver may ignore, add a member to a JSON value, a tagged field to a value of package
//     schema, or a new [Field]. Values with a fixed layout cannot be extended.
//   - To replace a format, add a [Version] and a new Field, and send it only to a node that has announced that version.
//     [SetLogReports] is the example.
package extension

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Version numbers the states of Stele's private formats. Each includes the earlier ones.
type Version int16

// The versions. A number is never reused.
const (
	// Initial has the formats from before they were numbered.
	Initial Version = 1
	// ContentIdentity lets replicas compare their records and their leader epochs, and notice lost files (P13). It also
	// lets a broker wait for the metadata of a change that it has forwarded. Earlier nodes ignore all of it.
	ContentIdentity Version = 2
	// ExtensibleLogReports replaces the fixed layout of log reports, and lets nodes announce their version.
	ExtensibleLogReports Version = 3

	// Latest is the version of this build.
	Latest = ExtensibleLogReports
)

// Announce adds the version of this build to the tags of a BrokerHeartbeat request or response.
func Announce(tags *kmsg.Tags) {
	TagVersion.Set(tags, binary.BigEndian.AppendUint16(nil, uint16(Latest)))
}

// SharedVersion returns the latest version that both this build and the sender of a BrokerHeartbeat request or response
// understand. It is Initial for a sender that announces none, such as an earlier build or Apache Kafka.
func SharedVersion(tags *kmsg.Tags) Version {
	value := TagVersion.Get(tags)
	if len(value) < 2 {
		return Initial
	}
	announced := Version(binary.BigEndian.Uint16(value))
	return max(Initial, min(announced, Latest))
}
