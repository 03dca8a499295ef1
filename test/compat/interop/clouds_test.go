//go:build interop

package interop

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/azurestore"
	"github.com/stelelog/stele/internal/node/gcsstore"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/storage/tier/azure"
	"github.com/stelelog/stele/internal/storage/tier/storetest"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/emulator"
)

func TestAzureStore(t *testing.T) { testEmulatedStore(t, emulator.StartAzure) }

func TestGCSStore(t *testing.T) { testEmulatedStore(t, emulator.StartGCS) }

// testEmulatedStore runs all tests of a store on one emulator, which is slow to start.
func testEmulatedStore(t *testing.T, start func(context.Context, string) (*emulator.Server, error)) {
	t.Parallel()
	server, err := start(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Stop)
	open := func(location string) tier.VersionedStore {
		c, _, err := config.Parse(config.Sources{DataDir: ".", Set: server.Settings(location)})
		if err != nil {
			t.Fatal(err)
		}
		store, err := node.OpenStore(c, nil, node.Stores{"azblob": azurestore.Open, "gs": gcsstore.Open})
		if err != nil {
			t.Fatal(err)
		}
		return store.(tier.VersionedStore)
	}
	store, missing := open(emulator.Bucket+"/a prefix/x+y"), open("missing")
	t.Run("keeps the contract", func(t *testing.T) { storetest.Run(t, store) })
	t.Run("stores a large object", func(t *testing.T) { storesALargeObject(t, store) })
	t.Run("rejects altered bytes", func(t *testing.T) { rejectsAlteredBytes(t, store) })
	t.Run("explains a missing bucket", func(t *testing.T) { explainsAMissingBucket(t, missing) })
	t.Run("serves a tiered topic", func(t *testing.T) { servesATieredTopic(t, server) })
}

func storesALargeObject(t *testing.T, store tier.VersionedStore) {
	body := patternBody(azure.BlockSize + 1000)
	if err := store.Put(t.Context(), "large", body); err != nil {
		t.Fatal(err)
	}
	read := func(position int64) []byte {
		r, err := store.GetRange(t.Context(), "large", position, 100)
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		data, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		return data
	}
	want := make([]byte, 100)
	_, _ = body.ReadAt(want, azure.BlockSize-50)
	if got := read(azure.BlockSize - 50); !bytes.Equal(got, want) {
		t.Errorf("the bytes around the end of the first block are %v, want %v", got, want)
	}
	if got := read(body.Size + 10); len(got) > 0 {
		t.Errorf("read %d bytes after the end, want none", len(got))
	}
	before, err := store.Version(t.Context(), "large")
	if err := errors.Join(err, store.Put(t.Context(), "large", tier.BodyOf(nil))); err != nil {
		t.Fatal(err)
	}
	if data, after, err := store.Get(t.Context(), "large"); err != nil || len(data) > 0 || after == before {
		t.Errorf("the replaced object has %d bytes and version %s (%v), want none and not %s",
			len(data), after, err, before)
	}
	if _, err := store.Version(t.Context(), "absent"); !errors.Is(err, tier.ErrNotFound) {
		t.Errorf("Version of a missing object returned %v, want ErrNotFound", err)
	}
}

// alteredWhenSent is a pattern whose first byte is wrong after a number of correct reads.
type alteredWhenSent struct{ correctReads atomic.Int32 }

func (a *alteredWhenSent) ReadAt(p []byte, at int64) (int, error) {
	n, err := pattern{}.ReadAt(p, at)
	if at == 0 && a.correctReads.Add(-1) < 0 {
		p[0]++
	}
	return n, err
}

// The client sees no wrong byte before it sends the object, so only the server can reject it.
func rejectsAlteredBytes(t *testing.T, store tier.Store) {
	sizes, correctReads := []int64{1000}, int32(0)
	if _, isAzure := store.(*azure.Store); isAzure {
		// It computes its checksums in a first read, and sends a large object with other requests.
		sizes, correctReads = append(sizes, azure.BlockSize+1), 1
	}
	for _, size := range sizes {
		source := new(alteredWhenSent)
		source.correctReads.Store(correctReads)
		body := patternBody(size)
		body.ReaderAt = source
		if err := store.Put(t.Context(), "altered", body); err == nil || !strings.Contains(err.Error(), "status 400") {
			t.Errorf("Put of %d bytes returned %v, want a rejection by the server", size, err)
		}
		if _, _, err := store.Get(t.Context(), "altered"); !errors.Is(err, tier.ErrNotFound) {
			t.Errorf("Get after the Put of %d bytes returned %v, want ErrNotFound", size, err)
		}
	}
}

func explainsAMissingBucket(t *testing.T, store tier.VersionedStore) {
	ctx := t.Context()
	errs := map[string]error{
		"Put":    store.Put(ctx, "x", tier.BodyOf([]byte("x"))),
		"List":   store.List(ctx, "", func(tier.Object) error { return nil }),
		"Delete": store.Delete(ctx, []string{"x"}),
	}
	_, _, errs["Get"] = store.Get(ctx, "x")
	_, errs["GetRange"] = store.GetRange(ctx, "x", 0, 1)
	_, errs["Version"] = store.Version(ctx, "x")
	_, errs["PutIf"] = store.PutIf(ctx, "x", []byte("x"), "1")
	for method, err := range errs {
		if err == nil || errors.Is(err, tier.ErrNotFound) ||
			!strings.Contains(err.Error(), "correct remote.log.storage.url") {
			t.Errorf("%s returned %v, want the advice to correct the URL", method, err)
		}
	}
}

func servesATieredTopic(t *testing.T, server *emulator.Server) {
	addr, dir, binary := harness.FreeAddr(t), t.TempDir(), harness.MustBinary(t)
	broker := harness.Node{LogFile: dir + "/log"}
	err := broker.Start(dir+"/data", append(server.Settings(emulator.Bucket+"/broker"), "http.listen=",
		"listeners=PLAINTEXT://"+addr+",CONTROLLER://"+harness.FreeAddr(t), "remote.log.manager.task.interval.ms=200",
		"log.retention.check.interval.ms=200", "log.initial.task.delay.ms=0")...)
	if err != nil {
		t.Fatal(err)
	}
	defer broker.Kill()
	stele := func(args string) (string, error) {
		out, err := exec.CommandContext(t.Context(), binary, append(strings.Fields(args), "-b", addr)...).CombinedOutput()
		if err != nil {
			err = fmt.Errorf("stele %s: %w: %.2000s", args, err, out)
		}
		return string(out), err
	}
	harness.Eventually(t, time.Minute, 100*time.Millisecond, func() error {
		_, err := stele("topic create t --if-not-exists -c remote.storage.enable=true -c segment.bytes=1048576 " +
			"-c local.retention.bytes=1")
		return err
	})
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic("t"),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var want strings.Builder
	for _, letter := range []string{"a", "b", "c"} {
		value := strings.Repeat(letter, 600_000) // two do not fit into one segment
		if err := client.ProduceSync(t.Context(), kgo.StringRecord(value)).FirstErr(); err != nil {
			t.Fatal(err)
		}
		want.WriteString(value + "\n")
	}
	harness.Eventually(t, time.Minute, 100*time.Millisecond, func() error {
		listed, err := kadm.NewClient(client).ListLocalLogStartOffsets(t.Context(), "t")
		if first, _ := listed.Lookup("t", 0); first.Offset < 2 {
			return fmt.Errorf("the first local offset is %d (%v), want 2", first.Offset, err)
		}
		return nil
	})
	if out, err := stele("consume t --from earliest --stop-at-end"); err != nil || !strings.Contains(out, want.String()) {
		t.Errorf("consumed %d bytes (%v), want the three records", len(out), err)
	}
	if out, _ := stele("backup verify --data"); !strings.Contains(out, "pass --endpoint "+server.Endpoint) {
		t.Errorf("backup verify printed %q, want it to send no credentials to an endpoint that only a broker has named", out)
	}
	harness.Eventually(t, time.Minute, 200*time.Millisecond, func() error { // it fails until there is a cluster snapshot
		out, err := stele("backup verify --data --endpoint " + server.Endpoint)
		if err == nil && !strings.Contains(out, "No damage was found in 1 partition") {
			return fmt.Errorf("backup verify printed %q, want one intact partition", out)
		}
		return err
	})
}
