package node

import (
	"bytes"
	"encoding/binary"
	"testing"
	"time"
)

// Four concurrent 20 MB requests that would each decode to about 500 MB are rejected or delayed. Memory grows by at
// most 128 MB, and other clients are served.
func TestMemory_bodies_that_decode_to_much(t *testing.T) {
	t.Parallel()
	n := start(t)
	noTimeRoll := n.dial(t)
	tp := noTimeRoll.topic(1)
	noTimeRoll.mustProduce(tp, 0, exampleA())
	before := n.status(t, "VmHWM")

	const count = 10_000_000
	body := unhex("0003 0001 00000001 0001 78")
	body = binary.BigEndian.AppendUint32(body, count)
	body = append(body, bytes.Repeat([]byte{0, 0}, count)...) // topics with empty names
	request := framed(body)
	done := make(chan struct{})
	for range 4 {
		heavy := n.dial(t)
		go func() {
			defer func() { done <- struct{}{} }()
			_ = heavy.conn.SetDeadline(time.Now().Add(testTimeout))
			if _, err := heavy.conn.Write(request); err != nil {
				return // rejected by closing the connection
			}
			_, _ = heavy.conn.ReadFrame()
		}()
	}
	worst := time.Duration(0)
	for left := 4; left > 0; {
		select {
		case <-done:
			left--
		default:
			requested := time.Now()
			noTimeRoll.mustProduce(tp, 0, exampleA())
			worst = max(worst, time.Since(requested))
			_ = noTimeRoll.conn.SetDeadline(time.Now().Add(testTimeout))
		}
	}
	if worst > testTimeout/2 {
		t.Errorf("another client waited %v", worst)
	}
	if grown := n.status(t, "VmHWM") - before; grown > 128<<20 {
		t.Errorf("the node grew by %d MB", grown>>20)
	}
}
