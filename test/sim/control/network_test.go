package control

import "time"

// network delivers messages by node ID, and may delay, duplicate, reorder or drop them.
type network struct {
	w   *world
	cut map[[2]int32]bool // ordered pairs that cannot talk
	// loss, twice and slow are how many percent get lost, repeated, and delayed by more than usual.
	loss, twice, slow float64
}

func (n *network) delay() time.Duration {
	switch {
	case n.w.chance(n.slow / 10):
		return n.w.between(200*time.Millisecond, 4*time.Second)
	case n.w.chance(n.slow):
		return n.w.between(2*time.Millisecond, 150*time.Millisecond)
	}
	return n.w.between(100*time.Microsecond, 2*time.Millisecond)
}

// send transmits a message with an extra delay and reports whether it was sent. It may still be lost.
func (n *network) send(from, to int32, extra time.Duration, deliver func()) bool {
	if n.cut[[2]int32{from, to}] || n.w.chance(n.loss) {
		n.w.counts["messages lost"]++
		return false
	}
	arrive := func() {
		if n.cut[[2]int32{from, to}] {
			n.w.counts["messages lost"]++
			return
		}
		deliver()
	}
	n.w.counts["messages"]++
	delay := extra + n.delay()
	n.w.mark("send", int64(from), int64(to), int64(delay))
	n.w.after(delay, arrive)
	if n.w.chance(n.twice) {
		n.w.counts["messages repeated"]++
		n.w.after(extra+n.delay(), arrive)
	}
	return true
}

// once is send without duplication, as on a TCP connection.
func (n *network) once(from, to int32, deliver func()) {
	twice := n.twice
	n.twice = 0
	n.send(from, to, 0, deliver)
	n.twice = twice
}

// call sends a request and passes the response to done, with ok false on timeout.
func (n *network) call(
	from, to int32, timeout time.Duration, serve func(answer func(any)), done func(answer any, ok bool),
) {
	over := false
	finish := func(answer any, ok bool) {
		if !over {
			over = true
			done(answer, ok)
		}
	}
	n.w.after(timeout, func() { finish(nil, false) })
	n.once(from, to, func() {
		serve(func(answer any) {
			n.once(to, from, func() { finish(answer, true) })
		})
	})
}
