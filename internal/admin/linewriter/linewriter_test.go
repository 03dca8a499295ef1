package linewriter_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/linewriter"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// slowInput yields the lines 1 to last, each after w has written the previous line, and so for a request of its own.
func slowInput(ctx context.Context, w *linewriter.Writer, topic string, last int) func() (*kgo.Record, error) {
	written := make(chan struct{}, last)
	w.OnWritten = func(*kgo.Record) { written <- struct{}{} }
	line := 0
	return func() (*kgo.Record, error) {
		if line > 0 {
			select {
			case <-written:
			case <-ctx.Done():
			}
		}
		line++
		if line > last {
			return nil, io.EOF
		}
		return &kgo.Record{Topic: topic, Partition: int32(line % 3), Value: []byte(strconv.Itoa(line))}, nil
	}
}

func TestEveryLineIsWrittenOnceThroughAFailover(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 0)
		var report linewriter.Report
		return virtual.Operation{
			Run: func(ctx context.Context, faulty *kgo.Client) (err error) {
				w := &linewriter.Writer{Timeout: 30 * time.Second, Grace: time.Second}
				client, err := kgo.NewClient(append(w.ClientOptions(), faulty.Opts()...)...)
				c.Must(err)
				// The senders would wait for the ID behind a lock, which stops virtual time.
				c.Eventually(func() error {
					_, _, err := client.ProducerID(ctx)
					return err
				})
				report, err = w.Run(ctx, client, slowInput(ctx, w, name, 4))
				return err
			},
			Check: func() error {
				isComplete := slices.Equal(report.Written, linewriter.Lines{{First: 1, Last: 4}})
				return errors.Join(c.ExpectValues(name, "1 2 3 4"),
					harness.Expect(isComplete, "want the lines 1 to 4 to be reported as written, got %+v", report))
			},
		}
	})
}
