package tier

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"
)

// Errors of a Store, for use with errors.Is.
var (
	// ErrNotFound means that the store is reachable and has no such object. A missing bucket, a denied request and any
	// other failure must not match it.
	ErrNotFound = errors.New("no such object")
	// ErrConflict means that the condition of PutIf did not hold.
	ErrConflict = errors.New("the object was changed by another writer")
)

// Version identifies the content of an object, like an ETag. It is never empty for an object that exists.
type Version string

// Absent is the version of an object that does not exist.
const Absent Version = ""

// MaxDocumentBytes limits the objects that are read into memory: manifests, pages, trailers and snapshots.
const MaxDocumentBytes = 256 << 20

// ErrTooLarge is the error of Store.Get for an object above MaxDocumentBytes.
var ErrTooLarge = fmt.Errorf("%w: larger than %d MiB", ErrCorrupt, MaxDocumentBytes>>20)

// MaxDeleteKeys is the largest number of keys in one call of Store.Delete.
const MaxDeleteKeys = 1000

// Store is an object store with read-after-write consistency. Keys are slash-separated and relative to the store's
// URL. Implementations are safe for concurrent use and return when ctx is done. A write that failed may still take
// effect later. Callers set deadlines and retry.
type Store interface {
	// Put durably and atomically creates or replaces an object. It fails if the bytes do not match the checksum.
	Put(ctx context.Context, key string, body Body) error
	// PutIf is like Put, but fails with ErrConflict unless the object's version is expected, which may be Absent. It
	// returns the new version.
	PutIf(ctx context.Context, key string, data []byte, expected Version) (Version, error)
	// Get returns a whole object and its version, or ErrNotFound or ErrTooLarge.
	Get(ctx context.Context, key string) ([]byte, Version, error)
	// GetRange streams length > 0 bytes from position. Either it or the first Read returns ErrNotFound. ctx also
	// applies to the reads.
	GetRange(ctx context.Context, key string, position, length int64) (io.ReadCloser, error)
	// List calls visit for every object below prefix, which is empty or ends in a slash, at any depth and in any order.
	// It stops at visit's first error and returns it.
	List(ctx context.Context, prefix string, visit func(Object) error) error
	// Delete removes up to MaxDeleteKeys objects. A missing object is not an error. It fails if any object may remain.
	Delete(ctx context.Context, keys []string) error
}

// VersionedStore is a Store that checks every upload against its checksum, protects the stored bytes from then on, and
// changes an object's version whenever it is replaced. Brokers then compare versions instead of downloading an object
// before they delete their own copy. A directory offers no such protection.
type VersionedStore interface {
	Store
	// Version returns the version of an object that is not empty, or ErrNotFound.
	Version(ctx context.Context, key string) (Version, error)
}

// storedVersion returns the version of an object, or Absent if the store is no VersionedStore.
func storedVersion(ctx context.Context, store Store, key string) (Version, error) {
	if versioned, ok := store.(VersionedStore); ok {
		return versioned.Version(ctx, key)
	}
	return Absent, nil
}

// Body is the content of an object. It may be read concurrently and more than once.
type Body struct {
	io.ReaderAt
	Size   int64  // bytes
	CRC32C uint32 // of all Size bytes
}

// Object describes a stored object.
type Object struct {
	Key      string
	Size     int64
	Modified time.Time
}
