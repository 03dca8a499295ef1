package topics

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
)

// MainSettings are the topic settings that most teams need, in the order in which to show them.
var MainSettings = []string{"retention.ms", "retention.bytes", "cleanup.policy", "min.insync.replicas", "max.message.bytes"}

// InWords returns sentences about the settings that matter most. settings has the effective value of each setting of a topic,
// and replicas is its replication factor.
func InWords(settings map[string]string, replicas int) []string {
	sentences := []string{retentionInWords(settings), durability(settings, replicas)}
	if strings.EqualFold(settings["remote.storage.enable"], "true") {
		sentences = append(sentences, "Keeps its older records in the remote store.")
	}
	if strings.EqualFold(settings["unclean.leader.election.enable"], "true") {
		sentences = append(sentences, "Gives up confirmed records if a failure leaves no replica that has them all.")
	}
	if strings.EqualFold(settings["remote.log.backup.enable"], "false") {
		sentences = append(sentences, "Is left out of the backup.")
	}
	if strings.EqualFold(settings["deletion.protection.enable"], "true") {
		sentences = append(sentences, "Is protected from deletion.")
	}
	return sentences
}

func retentionInWords(settings map[string]string) string {
	policies := config.SplitList(settings["cleanup.policy"])
	kept := "records"
	if slices.Contains(policies, "compact") {
		kept = "the latest record of each key"
	}
	age, size := "forever", "with no limit on size"
	if slices.Contains(policies, "delete") {
		if ms := admin.ParseOr(settings["retention.ms"], -1); ms >= 0 && saturate.Millis(ms) < saturate.MaxDuration {
			age = "for " + durationInWords(saturate.Millis(ms))
		}
		if bytes := admin.ParseOr(settings["retention.bytes"], -1); bytes >= 0 {
			size = "but only about the newest " + humanize.Bytes(bytes) + " of each partition"
		}
	}
	return fmt.Sprintf("Keeps %s %s, %s.", kept, age, size)
}

// durationInWords formats a duration in its largest whole unit, as in "7 days" or "90 minutes".
func durationInWords(d time.Duration) string {
	for _, unit := range []struct {
		length time.Duration
		name   string
	}{{24 * time.Hour, "day"}, {time.Hour, "hour"}, {time.Minute, "minute"}, {time.Second, "second"}} {
		if d%unit.length == 0 {
			return humanize.Plural(int(d/unit.length), unit.name)
		}
	}
	return humanize.Duration(d)
}

// durability says what has happened to a record when its producer gets the confirmation.
func durability(settings map[string]string, replicas int) string {
	isSynced := settings["flush.messages"] == "1"
	switch {
	case replicas <= 1 && isSynced:
		return "Stores each record on 1 broker. A confirmed write survives a crash and a power loss, but not the loss of the disk."
	case replicas <= 1:
		return "Stores each record on 1 broker. A confirmed write survives a crash, but not a power loss (flush.messages=1 would) " +
			"or the loss of the disk."
	}
	place := "in memory"
	if isSynced {
		place = "on disk"
	}
	least := min(admin.ParseOr(settings["min.insync.replicas"], 1), int64(replicas))
	return fmt.Sprintf("Stores each record on %d brokers. A write with acks=all is confirmed only when it is %s on at least %d of them.",
		replicas, place, least)
}

// GrowthWarning says what follows from adding partitions to a topic, in sentences.
func GrowthWarning(topic string, from, to int) string {
	return fmt.Sprintf("Topic %s would grow from %d to %d partitions. This cannot be undone. Many keys will go to another "+
		"partition, so consumers may read a key's new records before its older ones.", topic, from, to)
}
