package control

import (
	"bytes"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
)

// A request is a broker or admin request to the active controller, with the checker's record of its execution.
type request struct {
	w *world
	// run executes the request on the controller.
	run func(c *controller.Controller, at controller.At) controller.Result
	// holds, if set, returns an error if the request must not execute on this image.
	holds func(before *metadata.Image) error
	what  string

	// Set when the request executes.
	ran     bool
	server  int32
	epoch   int32
	next    int64
	image   *metadata.Image
	records []metadata.Record
}

// response is the result seen by the client.
type response struct {
	reply any
	err   error
}

// send delivers the request and passes the response to done, with ok false on timeout.
func (r *request) send(from, to int32, within time.Duration, done func(a response, ok bool)) {
	s := r.w.servers[to]
	r.w.net.call(from, to, within, func(reply func(any)) {
		if !s.up || s.core == nil {
			reply(response{err: quorum.ErrBrokerNotAvailable})
			return
		}
		r.give(s, reply)
	}, func(a any, ok bool) {
		if !ok {
			done(response{}, false)
			return
		}
		done(a.(response), true)
	})
}

func (r *request) give(s *server, reply func(any)) {
	since := r.w.check.image.Epoch()
	s.submit(&quorum.Request{
		Run: func(c *controller.Controller, now time.Time, next int64) (controller.Result, error) {
			r.ran, r.server, r.epoch, r.next, r.image = true, s.id, s.core.Status().LeaderEpoch, next, c.Image()
			result := r.run(c, controller.At{Now: now, Next: next})
			r.records = result.Records
			r.w.check.computed(r)
			return result, nil
		},
		Done: func(value any, err error) {
			if r.ran && r.epoch < since && !errors.Is(err, quorum.ErrNotController) {
				r.w.fail("controller %d answers %s in epoch %d, which came when epoch %d had begun", s.id, r.what,
					r.epoch, since)
			}
			if err == nil && r.ran {
				r.w.check.checkResponse(r)
			}
			reply(response{value, err})
		},
	})
}

// computed checks that a controller executed the request on the state of its fully replayed log.
func (k *checker) computed(r *request) {
	if r.image.Offset() != r.next-1 {
		k.w.fail("controller %d computes on an image that ends at %d what is to be at %d", r.server, r.image.Offset(),
			r.next)
	}
	k.claims = append(k.claims, claim{r.next, func() {
		if first, ok := k.first[r.epoch]; !ok || first >= r.next {
			k.w.fail("controller %d is active in epoch %d before its first entry there is committed", r.server, r.epoch)
		}
	}})
}

// committedAs reports whether the request's records were committed at their intended offsets.
func (k *checker) committedAs(r *request) bool {
	i, ok := k.find(r.next)
	if !ok || k.truth[i].raw.PartitionLeaderEpoch() != r.epoch || k.truth[i].raw.IsControl() {
		return false
	}
	level := r.image.MetadataVersion()
	for value := range values(k.truth[i].raw) {
		want, err := metadata.AppendRecord(nil, r.records[0], level.RecordVersion(r.records[0]))
		return err == nil && bytes.Equal(value, want)
	}
	return false
}

// checkResponse checks a response against the reference log.
func (k *checker) checkResponse(r *request) {
	k.claims = append(k.claims, claim{r.next + int64(len(r.records)), func() {
		before := k.imageAt(r.next)
		if before == nil || (len(r.records) > 0 && !k.committedAs(r)) {
			k.w.fail("controller %d has answered %s, whose records for offset %d in epoch %d are not committed",
				r.server, r.what, r.next, r.epoch)
			return
		}
		k.looks++
		if k.looks%50 == 0 {
			k.sameImage("the controller that computed "+r.what, r.image)
		}
		if r.holds != nil {
			if err := r.holds(before); err != nil {
				k.w.fail("controller %d has carried out %s at offset %d: %v", r.server, r.what, r.next, err)
			}
		}
	}})
}

// notExecuted reports whether err guarantees that the request never takes effect.
func notExecuted(r *request, err error) bool {
	return !r.ran && (errors.Is(err, quorum.ErrNotController) || errors.Is(err, quorum.ErrBrokerNotAvailable))
}
