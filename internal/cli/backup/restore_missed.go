package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// resetMemory is how far back --missed-by looks for the resets of a group. The cluster keeps its events for that long.
const resetMemory = 7 * 24 * time.Hour

var notInTopicName = regexp.MustCompile(`[^A-Za-z0-9._-]`)

// selectMissed restricts the options to the records that the group of --missed-by has missed.
func (c *restoreCommand) selectMissed(ctx context.Context, client *kgo.Client, o *restore.Options) error {
	group, err := snapshot.NewGroupCollector(client, c.missedBy, resetMemory).Collect(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(group.State.Missing...); err != nil {
		return fmt.Errorf("find the records that group %s has missed: %w", c.missedBy, err)
	}
	missed, isComplete := group.Missed()
	if !isComplete {
		c.Incomplete(errors.New("the brokers have not kept every reset of a consumer, so the group may have missed more records"))
	}
	maps.DeleteFunc(missed, func(at kafka.TopicPartition, _ extension.OffsetRange) bool {
		return !slices.Contains(o.Topics, at.Topic)
	})
	hasMissed := map[string]bool{}
	for at := range missed {
		hasMissed[at.Topic] = true
	}
	for _, topic := range o.Topics {
		if !hasMissed[topic] {
			return fmt.Errorf("group %s is not known to have missed any record of topic %s; `%s` shows what it has read",
				c.missedBy, topic, groups.GroupCommand("explain", c.missedBy))
		}
	}
	o.Ranges = missed
	if !o.Renames() {
		o.Suffix = ".missed-by-" + notInTopicName.ReplaceAllString(c.missedBy, "-")
	}
	return nil
}

// printHowToRead says how the group's application gets the restored records.
func (c *restoreCommand) printHowToRead(ctx context.Context, client *kgo.Client, r *restore.Restore) {
	var names, flags []string
	for _, t := range r.Topics {
		names, flags = append(names, t.Topic), append(flags, "--topic", t.Topic)
	}
	list := strings.Join(names, ", ")
	c.PrintLine("To let the application process these records:")
	declared, _ := applications.List(ctx, client) // they only improve the advice
	if a := declared.OfGroup(c.missedBy); a != nil {
		c.PrintLine("  - In cluster.yaml, add %s to `reads` of %s, and the following to `topics`. Then run `stele apply`.", list, a.Name)
		for _, t := range r.Topics {
			settings, _ := json.Marshal(t.Settings()) // cannot fail, and is valid YAML
			c.PrintLine("      %s: {settings: %s}", t.Topic, settings)
		}
	}
	c.PrintLine("  - Stop its consumers, and run: %s",
		groups.GroupCommand("reset-offsets", c.missedBy, append(flags, "--to", "earliest")...))
	c.PrintLine("  - Start them with %s among their topics. These records are older than those that it has read since.", list)
}
