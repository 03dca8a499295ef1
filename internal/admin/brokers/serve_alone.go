package brokers

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
)

// survivorTimeout is how long ServeAlone waits for brokers that may have lost power.
const survivorTimeout = 3 * time.Second

// ServeAlone tells the brokers that respond to act as if all others were down, until they reach a controller again. It returns
// their IDs. With dryRun, it changes nothing. It needs ALTER on the cluster.
//
// It fails if any broker is in contact with a controller. The others are then cut off, and would mislead their clients.
func ServeAlone(ctx context.Context, client *kgo.Client, dryRun bool) ([]int32, error) {
	d, err := admin.Connect(ctx, client, survivorTimeout)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	probing, cancel := context.WithTimeout(ctx, survivorTimeout)
	defer cancel()
	var survivors []int32
	for _, p := range d.Probe(probing) {
		if p.Failure != nil {
			continue
		}
		if p.Status == nil || p.Status.MetadataLagMs < admin.StaleMetadata.Milliseconds() {
			return nil, fmt.Errorf("nothing was changed, because broker %d is in contact with a controller, and so the cluster "+
				"is running; `stele doctor` says what else is wrong", p.Broker.Broker)
		}
		if !p.Fenced {
			survivors = append(survivors, p.Broker.Broker)
		}
	}
	if len(survivors) == 0 {
		return nil, errors.New("no broker that leads partitions responds at its advertised address; `stele doctor` says why")
	}
	if dryRun {
		return survivors, nil
	}
	told, _ := admin.FanOut(d, func(_ int32, conn *kgo.Broker) (error, error) { // FanOut's error names the dead brokers
		_, err := call.ServeAlone.Send(ctx, conn, call.None{})
		return err, nil
	})
	return survivors, admin.WrapError("let the brokers serve alone", errors.Join(slices.Collect(maps.Values(told))...))
}
