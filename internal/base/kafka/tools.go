package kafka

import (
	"fmt"
	"strings"
)

// This file has the names under which Stele's commands keep state of their own in a cluster. No cluster.yaml declares
// them, so `stele apply` asks here what is not drift. A command that needs another such name adds it here.

const (
	// The prefix of a journal allows an ACL for several, and the suffix keeps a subscription such as ".*-dlt" from matching.
	journalPrefix, journalSuffix = "stele-redrive-", "-journal"
	// SkipIDPrefix starts the transactional ID of every `stele group skip`, so that one prefixed ACL covers them.
	SkipIDPrefix = "stele-skip-"
)

// JournalOf returns the topic in which `stele redrive` notes which records of a topic it has sent. Topics whose long names
// are cut to the same journal stay apart by their IDs.
func JournalOf(topic string) string {
	return fmt.Sprintf("%s%.220s%s", journalPrefix, topic, journalSuffix)
}

// IsToolTopic reports whether one of Stele's commands creates and writes a topic for its own use. Unlike a topic that is
// OwnedByCluster, such a topic is backed up and mirrored.
func IsToolTopic(name string) bool {
	return strings.HasPrefix(name, journalPrefix) && strings.HasSuffix(name, journalSuffix)
}

// IsToolTopicPrefix reports whether a prefix of topic names selects some such topics, as does "stele-redrive-shop.". The
// prefix of all journals does not count, because it reaches those of every team.
func IsToolTopicPrefix(prefix string) bool {
	return strings.HasPrefix(prefix, journalPrefix) && prefix != journalPrefix
}

// IsToolTransactionalID reports whether a transactional ID, or every ID with this prefix, is that of a command of Stele.
func IsToolTransactionalID(id string) bool { return strings.HasPrefix(id, SkipIDPrefix) }

// SchemasTopic is where the schema registry keeps its schemas, as Confluent's registry and Karapace do. It is backed up and
// mirrored like a topic of an application.
const SchemasTopic = "_schemas"

// LinkUser is the user with which a standby's link reads its source. `stele mirror` creates that user, and keeps its password only
// in the link. Each cluster of a pair has its own.
const LinkUser = "stele-link"

// LinkClientIDPrefix, followed by the ID of a link's own cluster, is the client ID with which the link reads its source's metadata.
// With that client ID, a command can tell which cluster has the password of LinkUser.
const LinkClientIDPrefix = "stele-mirror-link@"
