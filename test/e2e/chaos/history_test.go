//go:build chaos

package chaos

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"maps"
	"os"
	"slices"
	"sync"
)

type topicPartition struct {
	Topic     string
	Partition int32
}

// acked is an acknowledged record. Offset is -1 if the response reported a duplicate.
type acked struct {
	topicPartition
	Offset int64
	Key    string
}

// commit is an acknowledged offset commit.
type commit struct {
	Offset int64
	Epoch  int32
}

// groupOffset identifies a group's offset in a partition.
type groupOffset struct {
	group string
	topicPartition
	offset int64
}

// history holds all acknowledged writes and commits. It is safe for concurrent use.
type history struct {
	mu      sync.Mutex
	records []acked
	commits map[string]map[topicPartition]commit
	faults  []string // violations seen by clients
	kills   []kill
	// late holds commits that may be applied after a higher one: unacknowledged ones that the network may still
	// deliver, and those of a member that rereads from there.
	late map[groupOffset]bool
}

func newHistory() *history {
	return &history{commits: map[string]map[topicPartition]commit{}, late: map[groupOffset]bool{}}
}

func (l *history) acknowledged(r acked) {
	l.mu.Lock()
	l.records = append(l.records, r)
	l.mu.Unlock()
}

// committing records a commit that the network may delay.
func (l *history) committing(at groupOffset) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.late[at] = true
}

func (l *history) mayComeLate(at groupOffset) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.late[at]
}

func (l *history) committed(group string, tp topicPartition, c commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.commits[group] == nil {
		l.commits[group] = map[topicPartition]commit{}
	}
	if c.Offset > l.commits[group][tp].Offset {
		l.commits[group][tp] = c
		delete(l.late, groupOffset{group, tp, c.Offset})
	}
}

func (l *history) fault(format string, args ...any) {
	l.mu.Lock()
	l.faults = append(l.faults, fmt.Sprintf(format, args...))
	l.mu.Unlock()
}

// snapshot returns a copy of the history.
func (l *history) snapshot() ([]acked, map[string]map[topicPartition]commit, []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	commits := map[string]map[topicPartition]commit{}
	for group, offsets := range l.commits {
		commits[group] = maps.Clone(offsets)
	}
	return l.records[:len(l.records):len(l.records)], commits, slices.Clone(l.faults)
}

// keep saves the history for debugging.
func (l *history) keep(path string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	commits := map[string]map[string]commit{}
	for group, offsets := range l.commits {
		commits[group] = map[string]commit{}
		for tp, c := range offsets {
			commits[group][fmt.Sprintf("%s-%d", tp.Topic, tp.Partition)] = c
		}
	}
	text, err := json.MarshalIndent(map[string]any{
		"acknowledged": l.records, "commits": commits, "faults": l.faults, "kills": l.kills,
	}, "", " ")
	if err == nil {
		err = os.WriteFile(path, text, 0o644)
	}
	if err != nil {
		fmt.Println("history not kept:", err)
	}
}

// valueOf derives a half-compressible value from a key, so that readers can detect corruption.
func valueOf(key string, size int) []byte {
	h := fnv.New64a()
	h.Write([]byte(key))
	x := h.Sum64() | 1
	value := append(make([]byte, 0, size), key...)
	for len(value) < size {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		value = append(value, byte(x), byte(x>>8), '.', '.')
	}
	return value[:size]
}

func valueFits(key string, value []byte) bool {
	return bytes.Equal(value, valueOf(key, len(value))) && len(value) >= len(key)
}
