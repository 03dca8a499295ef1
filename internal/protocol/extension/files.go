package extension

// The names of the files that Stele adds to Apache Kafka's. Files describes them.
const (
	FileRaftState          = "raft-state"
	FileQuorumForming      = "quorum-forming"
	FileWatchState         = ".stele-incidents.json"
	FileArrivals           = ".stele-arrivals.json"
	FileTakeoverChecked    = "takeover-checked"
	FileMinQuorumEpoch     = "min-quorum-epoch"
	FileMetadataCopy       = "metadata-copy.json"
	FileMirrorPointPrefix  = "mirror-point-"
	FileLinkNeeds          = "link-needs.json"
	FileReserve            = ".stele-reserve"
	FileProbe              = ".stele-probe"
	FileScrubCheckpoint    = "scrub-checkpoint"
	FileTopicIDCheckpoint  = "topic-id-checkpoint"
	FileSyncedTopics       = "synced-topics.json"
	FileJournalPrefix      = ".stele-journal-"
	FileHistoryPrefix      = ".stele-history-"
	FileDeletedTopicSuffix = ".deleted-topic"
	FileFutureMarker       = "copy"
	FileRemoteMarker       = "remote-tier"
	FileRemoval            = "compaction-removal"
	FileInventory          = "segment-inventory"
	FileSalvagedEndPrefix  = "salvaged-end-"
	FileDiscardedNote      = "discarded"
)

// File is a file that Stele adds to Apache Kafka's. Kafka ignores it.
type File struct {
	Name string
	// Place is the kind of directory that has it.
	Place   string
	Content string
}

// Files returns all files. The objects of the remote tier are described in package tier.
func Files() []File {
	return []File{
		{FileRaftState, "metadata log",
			"Raft's hard state, the voters, and the index of the first retained batch."},
		{FileQuorumForming, "metadata log",
			"Marks a voter that has not yet formed its quorum. A directory with neither this nor raft-" +
				"state must not vote."},
		{FileTakeoverChecked, "metadata log",
			"In a Kafka broker's copy of the metadata log, the end offset at which the takeover checks " +
				"passed."},
		{FileMinQuorumEpoch, "metadata directory",
			"A document with the first epoch of the latest recovered quorum that the broker has followed."},
		{FileWatchState, "metadata directory",
			"A document with the incidents of the last week, and the notifications that were delivered."},
		{FileArrivals, "metadata directory",
			"A document with the past ends of each log, which show when its records have arrived. It may be deleted at any time."},
		{FileMetadataCopy, "metadata directory",
			"A document with a broker's metadata at its last shutdown. Only quorum recovery reads it."},
		{FileMirrorPointPrefix, "metadata directory",
			"Before a hash of a link's name, a document with the restore point to which a forced promotion goes back."},
		{FileLinkNeeds, "metadata directory",
			"A document with the offsets from which compaction waits for the links of other clusters."},
		{FileProbe, "log or metadata directory",
			"One byte, which is written and synced to notice a stalled disk. It is deleted as soon as it is open."},
		{FileHistoryPrefix, "metadata directory",
			"Before a date, the node's changes, traffic, errors and lag of that day. It may be deleted at any time."},
		{FileReserve, "log directory",
			"Preallocates part of the disk reserve, so that a node can start on a full disk."},
		{FileJournalPrefix, "log directory",
			"Before 0 or 1, the recent batches of topics with flush.messages. A clean shutdown removes it; after a " +
				"crash, start Stele once before Kafka takes the directory."},
		{FileSyncedTopics, "log directory",
			"A document with a broker epoch, and the topics of which that process has synced every " +
				"record that it acknowledged."},
		{FileScrubCheckpoint, "log directory",
			"The progress of the scrub, and the damage that it has found."},
		{FileTopicIDCheckpoint, "log directory",
			"A hash of the topic ID of each log, which shows that a partition directory was removed or " +
				"changed."},
		{FileDeletedTopicSuffix, "cache of the remote tier",
			"After a topic ID, remembers that the objects of the topic are yet to be deleted."},
		{FileFutureMarker, "partition directory",
			"Empty. Marks a log that is being moved to another log directory, until the move is " +
				"committed."},
		{FileRemoteMarker, "partition directory",
			"Empty. Shows that the log may start below its first local segment."},
		{FileRemoval, "partition directory",
			"The offset below which compaction has removed tombstones and markers, the ID of that " +
				"removal, the offset up to which compaction has relied on records, and the offset from which segments have " +
				"no gaps between them."},
		{FileInventory, "partition directory",
			"The segments of a log with aborted transactions or gaps, and the checksums of their transaction indexes. It may be " +
				"deleted at any time."},
		{FileSalvagedEndPrefix, "partition directory",
			"Empty. Before the offset up to which a salvage has given up the end of the log. A leader whose log has not grown " +
				"beyond that offset leaves a gap."},
		{FileDiscardedNote, "directory of discarded records",
			"Says which committed records the directory keeps for the grace period, and why. For a topic that can " +
				"be undeleted, it also has the log's checkpointed offsets."},
	}
}
