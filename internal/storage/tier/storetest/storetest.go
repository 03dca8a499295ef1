// Package storetest checks that a [tier.Store] keeps its contract.
package storetest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stelelog/stele/internal/storage/tier"
)

// Run tests a store, which must be empty.
func Run(t *testing.T, store tier.Store) {
	for name, test := range map[string]func(*testing.T, tier.Store){
		"objects": objects, "checksum": checksum, "conditions": conditions, "race": race, "listing": listing,
	} {
		t.Run(name, func(t *testing.T) { test(t, store) })
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readRange(t *testing.T, store tier.Store, key string, position, length int64) ([]byte, error) {
	r, err := store.GetRange(t.Context(), key, position, length)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(r)
}

func objects(t *testing.T, store tier.Store) {
	const key = "objects/a-b_c/0/x.segment"
	if _, _, err := store.Get(t.Context(), key); !errors.Is(err, tier.ErrNotFound) {
		t.Errorf("Get of a missing object: %v", err)
	}
	if _, err := readRange(t, store, key, 0, 1); !errors.Is(err, tier.ErrNotFound) {
		t.Errorf("GetRange of a missing object: %v", err)
	}
	data := bytes.Repeat([]byte("0123456789"), 250_000)
	must(t, store.Put(t.Context(), key, tier.BodyOf(data)))
	got, version, err := store.Get(t.Context(), key)
	if err != nil || !bytes.Equal(got, data) || version == tier.Absent {
		t.Errorf("Get: %d bytes, version %q, %v", len(got), version, err)
	}
	if got, err := readRange(t, store, key, 2_499_993, 5); err != nil || string(got) != "34567" {
		t.Errorf("GetRange: %q, %v", got, err)
	}
	must(t, store.Delete(t.Context(), []string{key, "objects/missing"}))
	if _, _, err := store.Get(t.Context(), key); !errors.Is(err, tier.ErrNotFound) {
		t.Errorf("Get of a deleted object: %v", err)
	}
}

func checksum(t *testing.T, store tier.Store) {
	body := tier.BodyOf([]byte("intended"))
	body.ReaderAt = bytes.NewReader([]byte("modified"))
	if err := store.Put(t.Context(), "checksum/x", body); err == nil {
		t.Error("Put accepted bytes that do not match the checksum")
	}
	if _, _, err := store.Get(t.Context(), "checksum/x"); !errors.Is(err, tier.ErrNotFound) {
		t.Errorf("Get after the rejected Put: %v", err)
	}
}

func conditions(t *testing.T, store tier.Store) {
	must(t, tier.Bucket{Store: store, ClusterID: "conditions"}.Probe(t.Context()))
	version, err := store.PutIf(t.Context(), "conditions/x", []byte("1"), tier.Absent)
	must(t, err)
	must(t, store.Delete(t.Context(), []string{"conditions/x"}))
	if _, err := store.PutIf(t.Context(), "conditions/x", []byte("2"), version); !errors.Is(err, tier.ErrConflict) {
		t.Errorf("PutIf on a deleted object: %v", err)
	}
}

// race checks that exactly one of several concurrent conditional writes succeeds.
func race(t *testing.T, store tier.Store) {
	version := tier.Absent
	for round := range 5 {
		var writers sync.WaitGroup
		var winners atomic.Int32
		for writer := range 6 {
			writers.Go(func() {
				if _, err := store.PutIf(t.Context(), "race/x", fmt.Append(nil, round, writer), version); err == nil {
					winners.Add(1)
				} else if !errors.Is(err, tier.ErrConflict) {
					t.Error(err)
				}
			})
		}
		if writers.Wait(); winners.Load() != 1 {
			t.Fatalf("%d writes succeeded in round %d", winners.Load(), round)
		}
		var err error
		_, version, err = store.Get(t.Context(), "race/x")
		must(t, err)
	}
}

func listing(t *testing.T, store tier.Store) {
	for _, key := range []string{"listing/1/a", "listing/1/deep/b", "listing/10/c"} {
		must(t, store.Put(t.Context(), key, tier.BodyOf([]byte("abc"))))
	}
	lists := map[string][]string{"listing/1/": {"listing/1/a", "listing/1/deep/b"}, "listing/2/": nil}
	for prefix, want := range lists {
		var got []string
		must(t, store.List(t.Context(), prefix, func(o tier.Object) error {
			if got = append(got, o.Key); o.Size != 3 {
				t.Errorf("%s has size %d", o.Key, o.Size)
			}
			return nil
		}))
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("List(%s) = %v, want %v", prefix, got, want)
		}
	}
	stop := errors.New("stop")
	if err := store.List(t.Context(), "listing/", func(tier.Object) error { return stop }); !errors.Is(err, stop) {
		t.Errorf("List after an error of visit: %v", err)
	}
}
