package brokers

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

func newClusterLogDirs(e *command.Env) *cobra.Command {
	var replicas bool
	cmd := &cobra.Command{
		Use:   "log-dirs",
		Short: "Show the size and free space of each broker's log directories",
		Example: `  stele cluster log-dirs
  stele cluster log-dirs --replicas
  stele cluster log-dirs --output json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				views, missing, err := brokers.DescribeLogDirs(ctx, client)
				if err != nil {
					return err
				}
				e.Incomplete(missing)
				return showLogDirs(e, views, replicas)
			})
		},
	}
	cmd.Flags().BoolVar(&replicas, "replicas", false, "show every replica with its size")
	return cmd
}

// diskTable lists each volume's free space and, if it is filling, the forecast and the fastest-growing topics.
func diskTable(views []brokers.LogDir) command.Table {
	t := command.Table{Header: []string{"BROKER", "DIR", "STATE", "FREE", "VOLUME", "SPACE", "FULL IN", "GROWING"}}
	for _, v := range views {
		level, left, growing := plentyOfSpace, "-", "-"
		if v.State == "offline" {
			level = "-"
		}
		if r := v.DiskSpace; r != nil {
			level = r.Level
			if r.SecondsLeft != nil && *r.SecondsLeft == 0 {
				left = "now"
			} else if r.SecondsLeft != nil {
				left = "about " + humanize.Duration(saturate.Seconds(float64(*r.SecondsLeft)))
			}
			var names []string
			for _, g := range r.Growing {
				names = append(names, fmt.Sprintf("%s %s/s", g.Topic, humanize.Bytes(g.BytesPerSec)))
			}
			if r.OtherBytesPerSec > 0 {
				names = append(names, fmt.Sprintf("(other files) %s/s", humanize.Bytes(r.OtherBytesPerSec)))
			}
			if len(names) > 0 {
				growing = strings.Join(names, ", ")
			}
			if len(names) > 0 && left == "now" {
				growing = "until it was full: " + growing // the rates are means of the last minutes
			}
		}
		t.Add(v.Broker, v.Dir, v.State, freeSpace(v.Usable, v.Discarded()), humanize.Bytes(v.Total), level, left,
			growing)
	}
	return t
}

// freeSpace formats the free bytes of a volume, and those that deleting its discarded records would add.
func freeSpace(free, discarded int64) string {
	if discarded == 0 {
		return humanize.Bytes(free)
	}
	return fmt.Sprintf("%s (+%s discarded)", humanize.Bytes(free), humanize.Bytes(discarded))
}

// plentyOfSpace is the level of a volume that is above its soft limit.
const plentyOfSpace = "plenty"

func showLogDirs(e *command.Env, views []brokers.LogDir, replicas bool) error {
	if replicas {
		t := command.Table{Header: []string{"BROKER", "DIR", "TOPIC", "PARTITION", "SIZE"}}
		for _, v := range views {
			for _, r := range v.Replicas {
				t.Add(v.Broker, v.Dir, r.Topic, r.Partition, humanize.Bytes(r.Size))
			}
		}
		return e.Show(views, t)
	}
	t := command.Table{Header: []string{"BROKER", "DIR", "STATE", "REPLICAS", "SIZE", "FREE", "VOLUME"}}
	var size int64
	for _, v := range views {
		size += v.Size
		t.Add(v.Broker, v.Dir, v.State, len(v.Replicas), humanize.Bytes(v.Size), humanize.Bytes(v.Usable),
			humanize.Bytes(v.Total))
	}
	byBroker := humanize.GroupBy(views, func(v brokers.LogDir) int32 { return v.Broker })
	holds := fmt.Sprintf("The logs on %s take %s", humanize.Plural(len(byBroker), "broker"), humanize.Bytes(size))
	e.PrintLine("%s.", strings.Join(append([]string{holds}, rules.Summaries(rules.CountDiskProblems(views))...), "; "))
	if discarded := brokers.DescribeDiscarded(views...); discarded != "" {
		e.PrintLine("Another %s.", discarded)
	}
	return e.Show(views, t)
}
