package node

import (
	"log/slog"
	"math"
	"net"
	"net/http"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/storage/tier"
)

// Options are the dependencies of a node that are not settings. The zero value runs it on this machine's disks and
// network, without the web console and object stores, and leaves the Go runtime alone.
type Options struct {
	// Release is the version of the program, which `stele broker list` shows. It may be empty.
	Release string
	// LogLevel is the logger's level, which IncrementalAlterConfigs can change. If nil, the level is fixed.
	LogLevel *slog.LevelVar
	// Profiles serves /debug/pprof/ to administrators, unless it is nil.
	Profiles http.Handler
	// Console creates the web console; pass webconsole.New. If it is nil, the node has no console.
	Console func(ConsoleOptions) (Console, error)
	// Registry creates the schema registry; pass schemaregistry.New. If it is nil, the node has no registry.
	Registry func(RegistryOptions) Registry
	// DefaultRegistryAddress, unless it is empty, applies if schema.registry.listen is not set. If it is in use, the node runs on.
	DefaultRegistryAddress string
	// Stores has the clients of the object stores. Without any, the node supports only file:// URLs.
	Stores Stores
	// AWSIdentity lets a mirror link authenticate to MSK as this machine; pass s3store.AWSIdentity. If it is nil, such a
	// link needs keys of its own.
	AWSIdentity authn.AWSIdentity
	// Authorizer replaces the one that authorizer.class.name selects, unless it is nil.
	Authorizer security.Authorizer
	// MemoryLimit is the memory, in bytes, from which the default budgets are derived. 0 means no limit.
	MemoryLimit int64
	// MemoryShortages receives a value whenever a garbage collection has left the process close to MemoryLimit. The node
	// then closes connections. It may be nil.
	MemoryShortages <-chan struct{}
	// CollectGarbage allows the node to force a garbage collection. Set it only if the node owns the process.
	CollectGarbage bool
	// Format applies if the node formats new directories. Its fields IgnoreFormatted and FS are not used.
	Format datadir.FormatOptions
	// OnReady, unless it is nil, is called by Run when it logs that the node is ready.
	OnReady func(*Node)

	// The simulator replaces the remaining fields.

	FS     vfs.FS
	Store  tier.Store // replaces the store that remote.log.storage.url names
	Listen func(network, address string) (net.Listener, error)
	Dial   rpc.DialFunc     // to controllers and to other brokers
	Now    func() time.Time // the clock of replicas, coordinators and the controller; nil: time.Now
	// Leader wraps the endpoint through which followers fetch from broker id.
	Leader func(id int32, l replica.Leader) replica.Leader
	// Follow is called after a follower processes a fetch response.
	Follow func(replica.FollowEvent)
}

func (o Options) withDefaults() Options {
	if o.MemoryLimit == 0 {
		o.MemoryLimit = math.MaxInt64
	}
	if o.FS == nil {
		o.FS = vfs.OS()
	}
	if o.Listen == nil {
		o.Listen = net.Listen
	}
	if o.Dial == nil {
		o.Dial = (&net.Dialer{}).DialContext
	}
	if o.Leader == nil {
		o.Leader = func(_ int32, l replica.Leader) replica.Leader { return l }
	}
	return o
}
