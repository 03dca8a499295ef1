package tier_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"go.uber.org/goleak"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/storage/tier/storetest"
)

// counterEnv makes the test binary increment a counter in the store at the given directory.
const counterEnv, increments = "TIER_TEST_COUNTER", 40

func TestMain(m *testing.M) {
	dir := os.Getenv(counterEnv)
	if dir == "" {
		goleak.VerifyTestMain(m) // exits
	}
	b := tier.Bucket{Store: tier.NewDirectory(vfs.OS(), dir), ClusterID: "c"}
	for done := 0; done < increments; {
		if _, err := b.RaiseIncarnation(context.Background()); err == nil {
			done++
		} else if !errors.Is(err, tier.ErrConflict) {
			fmt.Println(err)
			os.Exit(1)
		}
	}
}

func TestDirectoryIsAStore(t *testing.T) {
	t.Run("disk", func(t *testing.T) { storetest.Run(t, tier.NewDirectory(vfs.OS(), t.TempDir())) })
	t.Run("memory", func(t *testing.T) { storetest.Run(t, tier.NewDirectory(vfs.NewMem(), "/")) })
}

func TestConditionalWritesOfSeveralProcessesLoseNoUpdate(t *testing.T) {
	dir := t.TempDir()
	var processes errgroup.Group
	for range 3 {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), counterEnv+"="+dir)
		processes.Go(func() error {
			if out, err := cmd.CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
	}
	if err := processes.Wait(); err != nil {
		t.Fatal(err)
	}
	b := tier.Bucket{Store: tier.NewDirectory(vfs.OS(), dir), ClusterID: "c"}
	if n, err := b.Incarnation(t.Context()); err != nil || n != 3*increments {
		t.Errorf("the counter is %d, %v; want %d", n, err, 3*increments)
	}
}

// An unmounted volume must look neither like an empty store nor like a writable one.
func TestMissingDirectoryIsAnError(t *testing.T) {
	store := tier.NewDirectory(vfs.OS(), filepath.Join(t.TempDir(), "missing"))
	_, _, get := store.Get(t.Context(), "a/b")
	_, getRange := store.GetRange(t.Context(), "a/b", 0, 1)
	for name, err := range map[string]error{
		"Get": get, "GetRange": getRange, "Put": store.Put(t.Context(), "a/b", tier.BodyOf(nil)),
		"List": store.List(t.Context(), "a/", nil), "Delete": store.Delete(t.Context(), []string{"a/b"}),
	} {
		if err == nil || errors.Is(err, tier.ErrNotFound) {
			t.Errorf("%s returned %v", name, err)
		}
	}
}

func TestWrittenObjectsSurvivePowerLoss(t *testing.T) {
	disk := vfs.NewMem()
	store := tier.NewDirectory(disk, "/")
	_, err := store.PutIf(t.Context(), "a/b/manifest", []byte("x"), tier.Absent)
	if err = errors.Join(err, store.Put(t.Context(), "a/c/segment", tier.BodyOf([]byte("x")))); err != nil {
		t.Fatal(err)
	}
	after := tier.NewDirectory(disk.CrashClone(vfs.LoseUnsynced, 1), "/")
	for _, key := range []string{"a/b/manifest", "a/c/segment"} {
		if data, _, err := after.Get(t.Context(), key); err != nil || string(data) != "x" {
			t.Errorf("%s: %q, %v", key, data, err)
		}
	}
}

// careless ignores the conditions for which ignore returns true.
type careless struct {
	tier.Store
	ignore func(tier.Version) bool
}

func (s careless) PutIf(ctx context.Context, key string, data []byte, expected tier.Version) (tier.Version, error) {
	if s.ignore(expected) {
		_, expected, _ = s.Get(ctx, key)
	}
	return s.Store.PutIf(ctx, key, data, expected)
}

func TestProbeRejectsAStoreThatIgnoresEitherCondition(t *testing.T) {
	for _, absent := range []bool{true, false} {
		store := careless{tier.NewDirectory(vfs.NewMem(), "/"), func(v tier.Version) bool {
			return (v == tier.Absent) == absent
		}}
		err := tier.Bucket{Store: store, ClusterID: "c"}.Probe(t.Context())
		if !errors.Is(err, tier.ErrUnconditional) {
			t.Errorf("ignoring the condition of absence=%t: %v", absent, err)
		}
	}
}

func TestOversizedDocumentIsNotReadIntoMemory(t *testing.T) {
	dir := t.TempDir()
	file, err := os.Create(filepath.Join(dir, "manifest"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(file.Truncate(tier.MaxDocumentBytes+1), file.Close()); err != nil {
		t.Fatal(err)
	}
	if _, _, err := tier.NewDirectory(vfs.OS(), dir).Get(t.Context(), "manifest"); !errors.Is(err, tier.ErrTooLarge) {
		t.Errorf("Get: %v", err)
	}
}
