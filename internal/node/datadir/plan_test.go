package datadir

import (
	"errors"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
)

// The plan uses cleaned paths, like log.Dirs. Otherwise a directory would have no ID, and the controller would reject
// the registration.
func TestPlanNamesDirectoriesCleaned(t *testing.T) {
	t.Parallel()
	plan, err := newPlan(vfs.NewMem(), []string{"./stele-data", "/var//lib/stele/"}, "./stele-data/", 1, "")
	if err != nil {
		t.Fatal(err)
	}
	if len(plan.IDs) != 2 || plan.MetadataDir != "stele-data" || plan.IDs["stele-data"] == kafka.ZeroUUID ||
		plan.IDs["/var/lib/stele"] == kafka.ZeroUUID {
		t.Errorf("%+v", plan)
	}
	if !plan.formatsQuorum() {
		t.Error("the metadata directory is new, and not formatted")
	}
}

// An unreadable log directory is marked as failed, unless it is the metadata directory or the last one, which is an
// error.
func TestPlanSkipsFailedDirectory(t *testing.T) {
	t.Parallel()
	disk := vfs.NewFault(vfs.NewMem())
	plan, err := newPlan(disk, []string{"/a", "/b", "/c"}, "/a", 1, "")
	if err == nil {
		err = plan.apply(disk, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	id := plan.IDs["/c"]
	disk.Add(vfs.Rule{Kind: vfs.OpOpen, Name: "/b/meta", Count: -1, Err: syscall.EIO})
	plan, err = newPlan(disk, []string{"/a", "/b", "/c"}, "/a", 1, "")
	if err != nil {
		t.Fatal(err)
	}
	if _, known := plan.IDs["/b"]; known || len(plan.Failed) != 1 || !errors.Is(plan.Failed["/b"], syscall.EIO) ||
		plan.IDs["/c"] != id || len(plan.fresh) > 0 {
		t.Errorf("%+v", plan)
	}
	if _, err := newPlan(disk, []string{"/a", "/c"}, "/b", 1, ""); !errors.Is(err, syscall.EIO) {
		t.Errorf("metadata in a directory that cannot be read: %v", err)
	}
	if _, err := newPlan(disk, []string{"/b"}, "/a", 1, ""); !errors.Is(err, syscall.EIO) {
		t.Errorf("no log directory can be read: %v", err)
	}
	disk.Add(vfs.Rule{Kind: vfs.OpReadDir, Name: "/d", Count: -1, Err: syscall.EIO})
	if plan, err = newPlan(disk, []string{"/a", "/d"}, "/a", 1, ""); err != nil || plan.Failed["/d"] == nil ||
		len(plan.fresh) > 0 {
		t.Errorf("a new directory that cannot be read: %+v, %v", plan, err)
	}
}

// Formatted directories, including a separate metadata directory, survive power loss. Otherwise a controller would lose
// its vote.
func TestFormattedDirectoriesSurviveALossOfPower(t *testing.T) {
	t.Parallel()
	disk := vfs.NewMem()
	plan, err := newPlan(disk, []string{"/data/a"}, "/data/meta", 1, "")
	if err == nil {
		err = plan.apply(disk, nil)
	}
	if err == nil {
		err = disk.SyncDir("/") // exists before the node starts
	}
	if err != nil {
		t.Fatal(err)
	}
	after, err := newPlan(disk.CrashClone(vfs.LoseUnsynced, 1), []string{"/data/a"}, "/data/meta", 1, "")
	if err != nil || len(after.fresh) > 0 || after.IDs["/data/meta"] != plan.IDs["/data/meta"] {
		t.Errorf("%+v, %v", after, err)
	}
}
