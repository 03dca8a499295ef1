//go:build interop

package differential

import (
	"crypto/sha256"
	"encoding/gob"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"
)

// tape holds Apache Kafka's responses from an earlier run, so that the same seed can run without Kafka.
// STELE_DIFFERENTIAL_RECORD=file writes a tape and STELE_DIFFERENTIAL_REPLAY=file reads it.
type tape struct {
	mu       sync.Mutex
	replayed bool
	started  time.Time
	recorded map[string][]recorded
	next     map[string]int
	missed   int
}

// recorded is a stored outcome.
type recorded struct {
	Fate  fate
	Frame []byte
}

func newTape() *tape { return &tape{recorded: map[string][]recorded{}, next: map[string]int{}} }

func loadTape(path string) (*tape, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	t := newTape()
	t.replayed = true
	in := gob.NewDecoder(f)
	return t, errors.Join(in.Decode(&t.started), in.Decode(&t.recorded))
}

func (t *tape) save(path string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	out := gob.NewEncoder(f)
	return errors.Join(out.Encode(t.started), out.Encode(t.recorded), f.Close())
}

// label names a request by its lane, connection and bytes.
func label(lane, connection string, b []byte) string {
	sum := sha256.Sum256(b)
	return lane + " " + connection + " " + hex.EncodeToString(sum[:10])
}

// store records an outcome.
func (t *tape) store(name string, step int, o outcome) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, name := range []string{name, fmt.Sprint(name, " ", step)} {
		t.recorded[name] = append(t.recorded[name], recorded{o.fate, o.frame})
	}
}

// lookup returns the recorded outcome of a request, matched by step or else by occurrence. The last outcome repeats.
func (t *tape) lookup(name string, step int, key, version int16) outcome {
	t.mu.Lock()
	defer t.mu.Unlock()
	if here := fmt.Sprint(name, " ", step); len(t.recorded[here]) > 0 {
		name = here
	}
	all := t.recorded[name]
	if len(all) == 0 {
		t.missed++
		return outcome{fate: notRecorded}
	}
	i := min(t.next[name], len(all)-1)
	t.next[name]++
	if all[i].Frame == nil {
		return outcome{fate: all[i].Fate}
	}
	o := decode(all[i].Frame, key, version)
	if o.fate == answered {
		o.fate = all[i].Fate
	}
	return o
}

// notRecorded is the fate of a request that is missing from the tape.
const notRecorded fate = "not on the tape"
