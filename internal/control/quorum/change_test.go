package quorum

import (
	"errors"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
)

// A second voter starts from a snapshot, and nothing commits until it has. A snapshot that waited for pending writes
// would therefore stop the quorum for good.
func TestSnapshotForASecondVoterDoesNotWaitForPendingWrites(t *testing.T) {
	t.Parallel()
	fs := vfs.NewMem()
	formatHost(t, fs)
	o := hostOptions(fs, Config{})
	o.Background = func(work func()) { work() }
	c, err := OpenCore(o)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(nil)
	if err := c.Begin(); err != nil {
		t.Fatal(err)
	}
	c.AddVoter(testVoter(2), func(err error) {
		if err != nil {
			t.Error(err)
		}
	})
	write := &Request{
		Run: func(*controller.Controller, time.Time, int64) (controller.Result, error) {
			return controller.Result{Records: []metadata.Record{&metadata.ConfigRecord{
				ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "retention.ms", Value: new("1"),
			}}}, nil
		},
		Done: func(any, error) { t.Error("the write ended without the second voter") },
	}
	if err := errors.Join(c.Turn([]*Request{write}), c.SnapshotWritten()); err != nil {
		t.Fatal(err)
	}
	if _, err := c.node.store.Snapshot(); err != nil {
		t.Fatalf("there is no snapshot for the new voter: %v", err)
	}
	if _, problems, err := Verify(fs, partitionDir(metaDir)); err != nil || len(problems) > 0 {
		t.Errorf("the snapshot does not match the log: %v, %v", problems, err)
	}
}
