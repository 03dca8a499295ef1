package quorum

import (
	"path/filepath"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
)

func formatOptions(fs vfs.FS, bootstrap ...metadata.Record) FormatOptions {
	return FormatOptions{FS: fs, Dir: metaDir, Identity: kafkaIdentity(), Voters: testVoters(1), Bootstrap: bootstrap}
}

func TestFormatNeedsThisDirectoryAmongTheVotersAndAMetadataVersion(t *testing.T) {
	t.Parallel()
	sameDirectory := Voter{VoterID: 2, VoterDirectoryID: testVoter(1).VoterDirectoryID}
	for name, voter := range map[string]Voter{"other disk": withNewDisk(testVoter(1)), "other node": sameDirectory} {
		o := formatOptions(vfs.NewMem(), latestVersion)
		o.Voters = []Voter{voter}
		expectErrorText(t, name, Format(o), "is not among the voters")
	}
	otherFeature := &metadata.FeatureLevelRecord{Name: "group.version", FeatureLevel: 1}
	expectErrorText(t, "other feature", Format(formatOptions(vfs.NewMem(), otherFeature)), "do not specify")
}

func TestFormatReturnsEachDiskError(t *testing.T) {
	t.Parallel()
	failEachOperationOf(t, vfs.NewMem(), nil, func(fs vfs.FS) error { return Format(formatOptions(fs, latestVersion)) })
}

func TestBootstrapRecordsComeFromTheFirstCheckpointThatHasAny(t *testing.T) {
	t.Parallel()
	credential := &metadata.UserScramCredentialRecord{Name: "admin"}
	formatted := Bootstrap{Level: metadata.LevelELR, Credentials: []metadata.Record{credential}}
	zero := SnapshotID{}.file()
	older := snapshotFile(t, encodedRecords(t, metadata.BootstrapRecords(metadata.LevelDirectories)...))
	for name, c := range map[string]struct {
		change      func(vfs.FS)
		level       metadata.Level
		credentials int
		err         string
	}{
		"as formatted": {func(vfs.FS) {}, metadata.LevelELR, 1, "no error"},
		"other records": {func(fs vfs.FS) { putFile(t, fs, zero, older) },
			metadata.LevelDirectories, 0, "no error"},
		"no records": {func(fs vfs.FS) { putFile(t, fs, zero, snapshotFile(t, nil)) },
			metadata.LevelELR, 1, "no error"},
		"damaged checkpoint": {func(fs vfs.FS) { putFile(t, fs, zero, nil) }, 0, 0, "no footer"},
		"no checkpoint": {
			func(fs vfs.FS) { mustSucceed(t, fs.Remove(filepath.Join(testDir, zero))) },
			metadata.LevelELR, 1, "no error",
		},
	} {
		fs := vfs.NewMem()
		mustSucceed(t, Format(formatOptions(fs, formatted.Records()...)))
		c.change(fs)
		got, err := ReadBootstrap(fs, metaDir)
		expectErrorText(t, name, err, c.err)
		expectEqual(t, name+": metadata.version", got.Level, c.level)
		expectEqual(t, name+": credentials", len(got.Credentials), c.credentials)
	}
}
