package balance

import (
	"fmt"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Limits on the used fraction of a log directory's volume.
const (
	// fillLimit is how far the moves that nobody has asked for fill a directory (P18). Its contents can then grow by a
	// third before writes stop. The distance to DiskLimit keeps ordinary growth from sending a new replica away again.
	fillLimit = 0.75
	// DiskLimit is the fraction above which replicas are moved out of a directory.
	DiskLimit = 0.80
	// hardLimit is how far the drain of a broker, which an operator has asked for, fills a directory.
	hardLimit = 0.95
	// negligible is a fraction that is too small to act on.
	negligible = 0.01
)

// NewDirectory returns the directory that a broker has reported.
func NewDirectory(d extension.DirectoryLoad) Directory {
	return Directory{
		ID: d.ID, Capacity: d.Capacity, Used: d.Capacity - d.Free - d.Discarded, Discarded: d.Discarded,
		Releasing: d.Releasing, Closed: d.Full,
	}
}

type directory struct {
	Directory
	// replicaBytes is the part of Used that moves can free.
	replicaBytes int64
}

// directory returns the directory with this ID, or nil.
func (b *broker) directory(id kafka.UUID) *directory {
	at := slices.IndexFunc(b.directories, func(d *directory) bool { return d.ID == id })
	if at < 0 {
		return nil
	}
	return b.directories[at]
}

// fractionWith returns the used fraction of the volume if it held that many bytes more.
func (d *Directory) fractionWith(bytes int64) float64 {
	return float64(d.Used+bytes) / float64(d.Capacity)
}

// Overfull reports whether the directory is above DiskLimit. Files that await deletion do not count, or the planner
// would go on to empty a broker whose first replicas have just left.
func (d *Directory) Overfull() bool { return d.fractionWith(-d.Releasing) > DiskLimit }

// HasRoom reports whether the directory is open, and so far below DiskLimit that balancing would fill it.
func (d *Directory) HasRoom() bool { return !d.Closed && d.fractionWith(0) <= fillLimit }

// IsNegligible reports whether replicas of that total size take less than 1% of the volume, and could grow tenfold in
// its free space. No limit applies to such replicas: on a laptop whose disk is 97% full of other files, a cluster with
// a few records behaves like any other.
func (d *Directory) IsNegligible(replicaBytes int64) bool {
	const growth = 10
	isSmall := float64(replicaBytes) < negligible*float64(d.Capacity)
	return isSmall && d.Used+replicaBytes+growth*replicaBytes <= d.Capacity
}

// Takes reports whether a planned move of that many bytes may still start. Partitions grow while a plan is carried out,
// so a move that was planned up to 75% may go up to DiskLimit.
func (d *Directory) Takes(bytes int64, reason extension.MoveReason) bool {
	return d.fractionWith(bytes) <= max(limitFor(reason), DiskLimit)
}

// limitFor returns how far a plan fills a directory with moves for that reason.
func limitFor(reason extension.MoveReason) float64 {
	if reason == extension.MoveForDrain {
		return hardLimit
	}
	return fillLimit
}

// TooFullToFill returns a sentence that says why balancing moves nothing from one broker's directories to those of another,
// or "" if space is not the reason. replicaBytes is the size of the first broker's replicas.
func TooFullToFill(from, to []Directory, replicaBytes int64) string {
	emptiest := math.Inf(1)
	for _, d := range to {
		if !d.Closed {
			emptiest = min(emptiest, d.fractionWith(0))
		}
	}
	// As in hasRoomToEven, brokers with a few records on a shared volume are still balanced.
	isNoEmptier := func(d Directory) bool {
		return d.IsNegligible(replicaBytes) && emptiest <= d.fractionWith(0)+negligible
	}
	if emptiest <= fillLimit || math.IsInf(emptiest, 1) || slices.ContainsFunc(from, isNoEmptier) {
		return ""
	}
	return fmt.Sprintf("Its volume is %.0f%% full, counting the files of other programs but no discarded records, "+
		"and balancing fills none beyond %.0f%%: free space there, or enlarge it.", 100*emptiest, 100*fillLimit)
}

// newReplica returns the replica that p would get on b, in the emptiest of its open directories. ok is false if none is
// open.
func (p *partition) newReplica(b *broker) (next replica, ok bool) {
	if at := indexOn(p.original, b); at >= 0 {
		// The model has removed this replica, and now keeps it after all. It stays in its directory.
		return p.original[at], true
	}
	next = replica{broker: b}
	if len(b.directories) == 0 {
		return next, true
	}
	for _, d := range b.directories {
		isEmptier := next.directory == nil || d.fractionWith(p.Size) < next.directory.fractionWith(p.Size)
		if !d.Closed && isEmptier {
			next.directory = d
		}
	}
	return next, next.directory != nil
}

// staysWithin reports whether the directory of a new replica of p stays within a limit.
func (p *partition) staysWithin(next replica, limit float64) bool {
	return next.directory == nil || next.directory.fractionWith(p.Size) <= limit
}

// hasRoom reports whether the space allows a new replica of p for that reason.
func (p *partition) hasRoom(next replica, reason extension.MoveReason) bool {
	if p.staysWithin(next, limitFor(reason)) {
		return true
	}
	// A move from one full volume to another would relieve nothing.
	return reason != extension.MoveForDisk && next.directory.IsNegligible(next.directory.replicaBytes+p.Size)
}

// hasRoomToEven reports whether the space allows a move from old to next that nothing forces.
func (p *partition) hasRoomToEven(old, next replica) bool {
	if p.staysWithin(next, fillLimit) {
		return true
	}
	// Other programs may have filled a volume that the brokers share. If only the target is that full, a replica would
	// have to leave again as soon as it grows.
	isAsFull := old.directory != nil && p.staysWithin(next, old.directory.fractionWith(0)+negligible)
	return isAsFull && p.hasRoom(next, extension.MoveForReplicas)
}
