package network

import "testing"

// While a Produce request waits for replication, it holds only the cost that its handler has stated. While it may wait
// for the transaction coordinator, it holds its records too, but no admission memory.
func TestProduceMemoryFollowsItsStages(t *testing.T) {
	t.Parallel()
	const cost, records = 2 * requestAllowance, 100 << 10
	for name, transactionalID := range map[string]*string{"plain": nil, "transactional": new("t")} {
		t.Run(name, func(t *testing.T) {
			handled, replicated := make(chan struct{}), make(chan struct{})
			s, addr := start(t, Options{Handlers: []Handler{produceHandler(func(r *Request) Response {
				defer close(handled)
				if err := r.HoldProduce(cost); err != nil {
					t.Errorf("HoldProduce: %v, want no error", err)
				}
				wantHandling, wantAdmitted := int64(cost), true
				if transactionalID != nil {
					wantHandling, wantAdmitted = cost+int64(r.Size), false
				}
				handling, admitted := r.budgets.handling.Used(), r.budgets.appending.Used() > 0
				if handling != wantHandling || admitted != wantAdmitted {
					t.Errorf("in the handler: %d bytes for handling, admission memory %v; want %d, %v", handling,
						admitted, wantHandling, wantAdmitted)
				}
				return Later(replicated, func() Response {
					if kept := r.Produce.Topics[0].Partitions[0].Records; kept != nil {
						t.Errorf("%d bytes of records outlived the handler, want none", len(kept))
					}
					return okProduce(r)
				})
			})}})
			req := produceRequest(1)
			req.TransactionID = transactionalID
			req.Topics[0].Partitions[0].Records = make([]byte, records)
			dialRaw(t, addr).send(frame(req, 1))
			<-handled
			waitFor(t, "only the stated cost to be held", func() bool { return s.traffic.used() == cost })
			close(replicated)
			waitFor(t, "all memory to be released", func() bool { return s.traffic.used() == 0 })
		})
	}
}

func TestHoldingTwiceClosesTheConnectionAndLeaksNoMemory(t *testing.T) {
	t.Parallel()
	s, addr := start(t, Options{Handlers: []Handler{produceHandler(func(r *Request) Response {
		_ = r.HoldProduce(2 * requestAllowance)
		_ = r.HoldProduce(2 * requestAllowance)
		return okProduce(r)
	})}})
	dialRaw(t, addr).send(produceFrame(100))
	waitFor(t, "the connection to close and release its memory", func() bool {
		return s.Stats().Panics == 1 && s.Connections() == 0 && s.traffic.used() == 0
	})
}
