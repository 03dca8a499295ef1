//go:build !race

package cluster

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	steleadmin "github.com/stelelog/stele/internal/admin"
	adminmirror "github.com/stelelog/stele/internal/admin/mirror"
)

// connectAsOperator is a steleadmin.SourceConnector.
func (w *world) connectAsOperator(bootstrap []string) (*kgo.Client, error) {
	return kgo.NewClient(kgo.SeedBrokers(bootstrap...), kgo.Dialer(w.net.Attach(w.machine(clientHost)).Dial),
		steleadmin.Software())
}

// followAdvice does what an operator would after a planned promotion or a switchover has failed with err, and returns err.
func (f *failover) followAdvice(err error) error {
	if !f.stormy.Load() {
		f.writing.stop() // a throttled link may never catch up otherwise
	}
	if differs, found := errors.AsType[*adminmirror.DifferenceError](err); found && differs.Comparison.NeedsOperator() {
		f.deleteRecords() // the mirror may have followed a deletion that the source's next leader does not know
	}
	return err
}

// switchOver swaps the roles of the clusters while the source's producers go on, with a command that is often interrupted.
//
// No record is excused, and the old source keeps all its promises. If it acknowledged a record after the promotion, its
// rewind would therefore fail the checks of that cluster.
func (f *failover) switchOver() error {
	f.coverage.hit("mirror: switchovers")
	if err := f.await("the group has committed its last position", f.group.leave); err != nil {
		return err
	}
	options := adminmirror.SwitchoverOptions{Source: f.source.connectAsOperator, Reverse: adminmirror.MirrorSpec{Name: linkName}}
	options.Reverse.Bootstrap = f.target.bootstrapServers()
	f.source.isOldSite.Store(true)
	defer f.source.isOldSite.Store(false)
	interruptions := f.rng.IntN(5)
	err := f.await("the switchover has succeeded", func() error {
		_, err := operate(f.target, func(ctx context.Context, c *kgo.Client) (any, error) {
			if interruptions > 0 {
				interruptions--
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, f.between(0, pick(f.rng, 500*time.Millisecond, 5*time.Second)))
				defer cancel()
			}
			return adminmirror.SwitchOver(ctx, c, linkName, options)
		})
		if err != nil {
			f.logf("the switchover has failed: %v", err)
			f.coverage.hit("mirror: switchovers repeated")
		}
		return f.followAdvice(err)
	})
	if err != nil {
		return err
	}
	atOldSite := f.writing
	f.moveClients(true)
	f.source, f.target = f.target, f.source
	err = f.pass(f.between(5*time.Second, 20*time.Second), nil)
	atOldSite.stop()
	return cmp.Or(err, f.reopenOldSite())
}

// reopenOldSite lets the consumer that stays at the old site read again, and notes where the logs there start.
func (f *failover) reopenOldSite() error {
	err := f.await("the old site admits consumers", func() error {
		_, err := operate(f.target, func(ctx context.Context, c *kgo.Client) (any, error) {
			return nil, adminmirror.AbandonHandovers(ctx, c)
		})
		return err
	})
	f.writing.stop()
	if err = cmp.Or(err, f.settle(f.source), f.settle(f.target)); err != nil {
		return err
	}
	for _, p := range f.target.allPartitions() {
		f.deletedEarlier[p.key()] = max(f.target.leaderOf(p).Positions().LogStart, f.deletedEarlier[p.key()])
	}
	f.writing = f.startWriting(f.source)
	return nil
}
