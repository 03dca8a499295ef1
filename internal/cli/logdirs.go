package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
)

func newClusterLogDirs(e *env) *cobra.Command {
	var replicas bool
	cmd := &cobra.Command{
		Use:   "log-dirs",
		Short: "Show the size and free space of each broker's log directories",
		Example: `  stele cluster log-dirs
  stele cluster log-dirs --replicas
  stele cluster log-dirs --output json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			client, d, err := e.connect(cmd.Flags())
			if err != nil {
				return err
			}
			defer client.Close()
			ctx, cancel := context.WithTimeout(cmd.Context(), admin.RequestTimeout)
			defer cancel()
			views, missing, err := admin.DescribeLogDirs(ctx, client)
			if err != nil {
				return d.Explain(err)
			}
			e.incomplete(missing)
			return e.showLogDirs(views, replicas)
		},
	}
	cmd.Flags().BoolVar(&replicas, "replicas", false, "show every replica with its size")
	return cmd
}

// diskTable lists each volume's free space and, if it is filling, the forecast and the fastest-growing topics.
func diskTable(views []admin.LogDir) table {
	t := table{header: []string{"BROKER", "DIR", "STATE", "FREE", "VOLUME", "SPACE", "FULL IN", "GROWING"}}
	for _, v := range views {
		level, left, growing := "plenty", "-", "-"
		if v.State == "offline" {
			level = "-"
		}
		if r := v.DiskSpace; r != nil {
			level = r.Level
			if r.SecondsLeft != nil && *r.SecondsLeft == 0 {
				left = "now"
			} else if r.SecondsLeft != nil {
				left = (time.Duration(*r.SecondsLeft) * time.Second).String()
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
		}
		t.add(v.Broker, v.Dir, v.State, humanize.Bytes(v.Usable), humanize.Bytes(v.Total), level, left, growing)
	}
	return t
}

func (e *env) showLogDirs(views []admin.LogDir, replicas bool) error {
	t := table{header: []string{"BROKER", "DIR", "STATE", "REPLICAS", "BYTES", "FREE", "VOLUME"}}
	if replicas {
		t.header = []string{"BROKER", "DIR", "TOPIC", "PARTITION", "BYTES"}
	}
	for _, v := range views {
		if !replicas {
			t.add(v.Broker, v.Dir, v.State, len(v.Replicas), v.Size, humanize.Number(v.Usable), humanize.Number(v.Total))
		}
		for _, r := range v.Replicas {
			if replicas {
				t.add(v.Broker, v.Dir, r.Topic, r.Partition, r.Size)
			}
		}
	}
	return e.show(views, t)
}
