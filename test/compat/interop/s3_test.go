//go:build interop

package interop

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/storage/tier/s3"
	"github.com/stelelog/stele/internal/storage/tier/storetest"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/s3server"
)

func startS3(t *testing.T) (*s3server.Server, *s3.Store) {
	t.Helper()
	server, err := s3server.Start(t.Context(), t.TempDir(), "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Stop)
	store, err := s3.New(s3.Options{Bucket: s3server.Bucket, Prefix: "a prefix/x+y", Endpoint: server.Endpoint})
	if err != nil {
		t.Fatal(err)
	}
	return server, store
}

func TestS3StoreKeepsTheContract(t *testing.T) {
	t.Parallel()
	_, store := startS3(t)
	storetest.Run(t, store)

	var keys []string // more than one page of a listing
	for i := range tier.MaxDeleteKeys + 1 {
		keys = append(keys, fmt.Sprint("many/", i))
		if err := store.Put(t.Context(), keys[i], tier.BodyOf([]byte("x"))); err != nil {
			t.Fatal(err)
		}
	}
	count := func() (n int) {
		if err := store.List(t.Context(), "many/", func(tier.Object) error { n++; return nil }); err != nil {
			t.Fatal(err)
		}
		return n
	}
	if n := count(); n != len(keys) {
		t.Errorf("listed %d of %d objects", n, len(keys))
	}
	if err := store.Delete(t.Context(), keys[1:]); err != nil || count() != 1 {
		t.Errorf("%d objects after Delete: %v", count(), err)
	}
}

// pattern is an endless io.ReaderAt that needs no memory.
type pattern struct{}

func (pattern) ReadAt(p []byte, at int64) (int, error) {
	for i := range p {
		p[i] = byte((at + int64(i)) % 251)
	}
	return len(p), nil
}

func patternBody(size int64) tier.Body {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	_, _ = io.Copy(sum, io.NewSectionReader(pattern{}, 0, size))
	return tier.Body{ReaderAt: pattern{}, Size: size, CRC32C: sum.Sum32()}
}

// Not parallel, because it measures the allocations of the process.
func TestS3MultipartUploadStreamsAndRetriesOnePart(t *testing.T) {
	server, store := startS3(t)
	body := patternBody(2*s3.PartSize + 1000)
	var writes atomic.Int32
	server.Inject(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method != http.MethodGet && writes.Add(1) == 3 {
			s3server.Unavailable(w, r, next)
		} else {
			next.ServeHTTP(w, r)
		}
	})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if err := store.Put(t.Context(), "big", body); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > s3.PartSize/4 {
		t.Errorf("the upload allocated %d bytes", allocated)
	}
	if writes.Load() != 6 {
		t.Errorf("%d writes, want the start, three parts, one retry and the completion", writes.Load())
	}
	want := make([]byte, 100)
	_, _ = body.ReadAt(want, 2*s3.PartSize-50)
	r, err := store.GetRange(t.Context(), "big", 2*s3.PartSize-50, 100)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the bytes around a part boundary are %v: %v", got, err)
	}
}

func TestS3StoreRejectsAnUploadWithAlteredBytes(t *testing.T) {
	t.Parallel()
	server, store := startS3(t)
	var aborted atomic.Int32
	rejected := func(what string, body tier.Body, fault s3server.Fault) {
		server.Inject(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodDelete && r.URL.Query().Has("uploadId") {
				aborted.Add(1)
			}
			fault(w, r, next)
		})
		err := store.Put(t.Context(), "x", body)
		if _, _, missing := store.Get(t.Context(), "x"); err == nil || !errors.Is(missing, tier.ErrNotFound) {
			t.Errorf("%s: Put: %v; Get: %v", what, err, missing)
		}
	}
	large := patternBody(s3.PartSize + 1)
	rejected("altered in transit", patternBody(1000), s3server.Corrupt)
	rejected("a part altered in transit", large, s3server.Corrupt)
	large.CRC32C++
	rejected("altered on disk", large, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		next.ServeHTTP(w, r)
	})
	if aborted.Load() != 2 {
		t.Errorf("%d of 2 multipart uploads were aborted", aborted.Load())
	}
}

func TestS3MisconfigurationIsExplainedAndBlocksOnlyAnEmptyCluster(t *testing.T) {
	t.Parallel()
	server, _ := startS3(t)
	binary := harness.MustBinary(t)
	for name, c := range map[string]struct{ setting, variable, want string }{
		"bucket":      {"remote.log.storage.url=s3://other", "X=", "NoSuchBucket"},
		"region":      {"remote.log.storage.s3.region=eu-west-9", "X=", "remote.log.storage.s3.region"},
		"endpoint":    {"remote.log.storage.s3.endpoint=http://" + harness.FreeAddr(t), "X=", "connection refused"},
		"credentials": {"num.partitions=1", "AWS_SECRET_ACCESS_KEY=wrong-secret", "check the AWS credentials"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr, dir := harness.FreeAddr(t), t.TempDir()
			node := harness.Node{Prefix: []string{"env", c.variable}, LogFile: dir + "/log"}
			err := node.Start(dir+"/data", append(server.Settings("x"), c.setting, "http.listen=",
				"listeners=PLAINTEXT://"+addr+",CONTROLLER://"+harness.FreeAddr(t))...)
			if err != nil {
				t.Fatal(err)
			}
			defer node.Kill()
			eventually := func(args, want string) {
				harness.Eventually(t, time.Minute, 100*time.Millisecond, func() error {
					cmd := exec.Command(binary, append(strings.Fields(args), "-b", addr)...)
					cmd.Stdin = strings.NewReader("hello\n")
					out, err := cmd.CombinedOutput()
					if !strings.Contains(string(out), want) || (want == "" && err != nil) {
						return fmt.Errorf("stele %s: %v: %s", args, err, out)
					}
					return nil
				})
			}
			eventually("topic create t", "cannot read its remote store")
			eventually("cluster admit-applications --yes", "")
			eventually("topic create t --if-not-exists -c remote.storage.enable=true", "")
			eventually("produce t", "")
			eventually("consume t --from earliest --stop-at-end", "hello")
			eventually("backup status", c.want)
			eventually("events --kind tier", c.want)
			if out, _ := exec.Command("grep", "-e", "-secret", dir+"/log").Output(); len(out) > 0 {
				t.Errorf("the log has a secret: %s", out)
			}
		})
	}
}
