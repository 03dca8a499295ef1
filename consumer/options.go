package consumer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Isolation controls the visibility of transactional records (isolation.level, KIP-98).
type Isolation int8

const (
	// ReadUncommitted returns all records below the high watermark.
	ReadUncommitted Isolation = iota
	// ReadCommitted returns the records below the last stable offset, except those of aborted transactions.
	ReadCommitted
)

// Assignor names a partition assignment strategy of the classic group protocol.
type Assignor string

// The supported values of partition.assignment.strategy. The coordinator selects one that all members support.
const (
	RangeAssignor             Assignor = "range"
	RoundRobinAssignor        Assignor = "roundrobin"
	StickyAssignor            Assignor = "sticky"
	CooperativeStickyAssignor Assignor = "cooperative-sticky" // revokes only the partitions that move (KIP-429)
)

// Protocol selects the group membership protocol (group.protocol).
type Protocol string

const (
	// ClassicProtocol is the JoinGroup and SyncGroup protocol, in which the group leader assigns partitions.
	ClassicProtocol Protocol = "classic"
	// ConsumerProtocol is the KIP-848 protocol, in which the coordinator assigns partitions. It requires Stele or Kafka
	// 4.0 or later.
	ConsumerProtocol Protocol = "consumer"
)

// Options configures a [Consumer]. Only BootstrapServers is required. To select partitions, set Topics or TopicPattern
// with a GroupID, or call Subscribe or Assign later. A zero value selects the default; durations and sizes must not be
// negative. The names in parentheses are the Kafka properties that [Options.Set] accepts.
type Options struct {
	// BootstrapServers lists the host:port addresses used to discover the cluster (bootstrap.servers).
	BootstrapServers []string
	// ClientID identifies the client in requests (client.id). Default: stele-consumer.
	ClientID string
	// ClientRack is the client's rack (client.rack). Brokers with a replica selector use it to direct fetches to a
	// nearby follower (KIP-392).
	ClientRack string

	// GroupID is the consumer group to join (group.id). With Assign, it is used only to store offsets.
	GroupID string
	// GroupInstanceID enables static membership (group.instance.id, KIP-345): a member that restarts within the session
	// timeout keeps its partitions.
	GroupInstanceID string
	// Protocol is the group protocol (group.protocol). Default: ClassicProtocol.
	Protocol Protocol
	// Assignors lists the assignors for ClassicProtocol in order of preference (partition.assignment.strategy).
	// Default: RangeAssignor, CooperativeStickyAssignor.
	Assignors []Assignor
	// RemoteAssignor names the server-side assignor for ConsumerProtocol (group.remote.assignor). By default the
	// coordinator chooses.
	RemoteAssignor string
	// Topics is the initial subscription. It requires a GroupID and cannot be combined with TopicPattern.
	Topics []string
	// TopicPattern subscribes to every non-internal topic whose entire name matches. Topics created later are found at
	// the next metadata refresh. It requires a GroupID.
	TopicPattern *regexp.Regexp

	// Reset selects the position when there is no valid one (auto.offset.reset). Default: ResetLatest.
	Reset ResetPolicy
	// Isolation is the isolation level (isolation.level). Default: ReadUncommitted.
	Isolation Isolation
	// CheckOnFetch sends the last fetched epoch in every Fetch request, so that truncation is detected even before the
	// consumer learns of a leader change. The broker must honor that field for consumers, as Stele and Kafka 4 do.
	CheckOnFetch bool

	// DisableAutoCommit turns off automatic commits, including those on revocation and Close
	// (enable.auto.commit=false).
	DisableAutoCommit bool
	// AutoCommitInterval is how often Poll commits the positions, changed or not (auto.commit.interval.ms).
	// Default: 5 s.
	AutoCommitInterval time.Duration

	// FetchMinBytes is the amount of data that a broker waits for before it responds (fetch.min.bytes). Default: 1.
	FetchMinBytes int32
	// FetchMaxWait is the longest that a broker waits for FetchMinBytes (fetch.max.wait.ms). Default: 500 ms.
	FetchMaxWait time.Duration
	// FetchMaxBytes limits the size of a Fetch response (fetch.max.bytes); a larger first batch is still returned.
	// Fetching also stops while this many bytes are buffered for unpaused partitions. Default: 50 MiB.
	FetchMaxBytes int32
	// MaxPartitionFetchBytes is the per-partition equivalent of FetchMaxBytes (max.partition.fetch.bytes). While a
	// partition's buffer is full, the other partitions on its broker are fetched once per FetchMaxWait. Default: 1 MiB.
	MaxPartitionFetchBytes int32
	// MaxPollRecords limits the records returned by one Poll (max.poll.records). Larger values speed up loops over
	// Fetch.Batches. Default: 500.
	MaxPollRecords int
	// ReuseRecords makes iterators yield the same Record each time and avoids copying its bytes. A record is then valid
	// only in the loop iteration that received it; use Record.Clone to keep one.
	ReuseRecords bool
	// SkipCRCs disables CRC verification of fetched batches (check.crcs=false).
	SkipCRCs bool

	// MaxPollInterval is how long the program may go without polling or taking a record, and how long a handler of
	// Process, OnError or OnReset may run, before the consumer gives up its partitions (max.poll.interval.ms).
	// Default: 5 min.
	MaxPollInterval time.Duration
	// SessionTimeout is how long the coordinator waits for a heartbeat before it removes a ClassicProtocol member
	// (session.timeout.ms). Default: 45 s.
	SessionTimeout time.Duration
	// HeartbeatInterval is the time between heartbeats of ClassicProtocol (heartbeat.interval.ms). Default: 3 s or a
	// third of SessionTimeout, whichever is less.
	HeartbeatInterval time.Duration

	// RequestTimeout limits the wait for one response (request.timeout.ms). Default: 30 s.
	RequestTimeout time.Duration
	// APITimeout limits the retries of a commit or an offset query, unless its context ends earlier
	// (default.api.timeout.ms). Default: twice RequestTimeout.
	APITimeout time.Duration
	// RetryBackoff is the initial retry delay, which doubles up to RetryBackoffMax (retry.backoff.ms,
	// retry.backoff.max.ms). Defaults: 100 ms and 1 s.
	RetryBackoff, RetryBackoffMax time.Duration
	// MetadataMaxAge is how long metadata and a preferred read replica are cached (metadata.max.age.ms). Default: 5
	// min.
	MetadataMaxAge time.Duration
	// AllowAutoCreateTopics lets brokers create missing topics that the consumer requests (allow.auto.create.topics).
	// Default: false, unlike Kafka's Java consumer.
	AllowAutoCreateTopics bool

	// OnReset is called for each ResetEvent, in order. It runs inside Poll or Process, before any record from the new
	// position is delivered, or inside Close.
	OnReset func(ResetEvent)
	// OnAssigned, OnRevoked and OnLost are the rebalance callbacks. They run inside Poll, Process or Close.
	//
	// OnAssigned receives the added partitions and may call Seek to set their positions. OnRevoked runs while the
	// consumer still owns the partitions, so it may commit. OnLost runs when another member may already own them, and
	// commits for them fail.
	OnAssigned, OnRevoked, OnLost func(context.Context, []TopicPartition)

	// Logger receives the consumer's log, including one line per ResetEvent. Default: slog.Default().
	Logger *slog.Logger

	// TLS configures TLS for broker connections. Nil means plaintext.
	TLS *tls.Config
	// TLSHandshake, if set, is used instead of TLS to secure a connection to address (host:port). Package clientconfig
	// sets it, and SASL, from a Kafka client's properties file.
	TLSHandshake func(ctx context.Context, conn net.Conn, address string) (net.Conn, error)
	// SASL lists the authentication mechanisms in order of preference, such as the result of [SASLPlain]. A connection
	// authenticates again before its session expires (KIP-368).
	SASL []SASLMechanism
	// Dialer, if set, opens broker connections. TLS, if configured, is added on top.
	Dialer func(ctx context.Context, network, address string) (net.Conn, error)
}

// property maps a Kafka consumer property to its parser.
type property struct {
	name string
	set  func(o *Options, value string) error
}

func text(at func(*Options) *string) func(*Options, string) error {
	return func(o *Options, v string) error { *at(o) = v; return nil }
}

func millis(at func(*Options) *time.Duration) func(*Options, string) error {
	return func(o *Options, v string) error {
		n, err := strconv.ParseInt(v, 10, 32)
		if err != nil || n <= 0 {
			return errors.New("must be a positive number of milliseconds")
		}
		*at(o) = time.Duration(n) * time.Millisecond
		return nil
	}
}

func number(at func(*Options) *int32) func(*Options, string) error {
	return func(o *Options, v string) error {
		n, err := strconv.ParseInt(v, 10, 32)
		if err != nil || n <= 0 {
			return errors.New("must be a positive number")
		}
		*at(o) = int32(n)
		return nil
	}
}

func flag(at func(*Options) *bool, negated bool) func(*Options, string) error {
	return func(o *Options, v string) error {
		b, err := strconv.ParseBool(v)
		if err != nil {
			return errors.New("must be true or false")
		}
		*at(o) = b != negated
		return nil
	}
}

func list(v string) (parts []string) {
	for part := range strings.SplitSeq(v, ",") {
		if part = strings.TrimSpace(part); part != "" {
			parts = append(parts, part)
		}
	}
	return parts
}

var properties = []property{
	{"allow.auto.create.topics", flag(func(o *Options) *bool { return &o.AllowAutoCreateTopics }, false)},
	{"auto.commit.interval.ms", millis(func(o *Options) *time.Duration { return &o.AutoCommitInterval })},
	{"auto.offset.reset", func(o *Options, v string) (err error) { o.Reset, err = parseResetPolicy(v); return err }},
	{"bootstrap.servers", func(o *Options, v string) error { o.BootstrapServers = list(v); return nil }},
	{"check.crcs", flag(func(o *Options) *bool { return &o.SkipCRCs }, true)},
	{"client.id", text(func(o *Options) *string { return &o.ClientID })},
	{"client.rack", text(func(o *Options) *string { return &o.ClientRack })},
	{"default.api.timeout.ms", millis(func(o *Options) *time.Duration { return &o.APITimeout })},
	{"enable.auto.commit", flag(func(o *Options) *bool { return &o.DisableAutoCommit }, true)},
	{"fetch.max.bytes", number(func(o *Options) *int32 { return &o.FetchMaxBytes })},
	{"fetch.max.wait.ms", millis(func(o *Options) *time.Duration { return &o.FetchMaxWait })},
	{"fetch.min.bytes", number(func(o *Options) *int32 { return &o.FetchMinBytes })},
	{"group.id", text(func(o *Options) *string { return &o.GroupID })},
	{"group.instance.id", text(func(o *Options) *string { return &o.GroupInstanceID })},
	{"group.protocol", func(o *Options, v string) error { o.Protocol = Protocol(v); return o.checkProtocol() }},
	{"group.remote.assignor", text(func(o *Options) *string { return &o.RemoteAssignor })},
	{"heartbeat.interval.ms", millis(func(o *Options) *time.Duration { return &o.HeartbeatInterval })},
	{"isolation.level", func(o *Options, v string) error {
		switch v {
		case "read_committed":
			o.Isolation = ReadCommitted
		case "read_uncommitted":
			o.Isolation = ReadUncommitted
		default:
			return errors.New("must be read_committed or read_uncommitted")
		}
		return nil
	}},
	{"max.partition.fetch.bytes", number(func(o *Options) *int32 { return &o.MaxPartitionFetchBytes })},
	{"max.poll.interval.ms", millis(func(o *Options) *time.Duration { return &o.MaxPollInterval })},
	{"max.poll.records", func(o *Options, v string) error {
		var n int32
		err := number(func(*Options) *int32 { return &n })(o, v)
		o.MaxPollRecords = int(n)
		return err
	}},
	{"metadata.max.age.ms", millis(func(o *Options) *time.Duration { return &o.MetadataMaxAge })},
	{"partition.assignment.strategy", func(o *Options, v string) error {
		o.Assignors = nil
		for _, name := range list(v) {
			o.Assignors = append(o.Assignors, Assignor(name))
		}
		return o.checkAssignors()
	}},
	{"request.timeout.ms", millis(func(o *Options) *time.Duration { return &o.RequestTimeout })},
	{"retry.backoff.max.ms", millis(func(o *Options) *time.Duration { return &o.RetryBackoffMax })},
	{"retry.backoff.ms", millis(func(o *Options) *time.Duration { return &o.RetryBackoff })},
	{"session.timeout.ms", millis(func(o *Options) *time.Duration { return &o.SessionTimeout })},
}

// ErrUnknownProperty is wrapped in the error that [Options.Set] returns for an unsupported property name.
var ErrUnknownProperty = errors.New("not a setting that this consumer uses")

// Set sets an option by its Kafka property name, for example Set("max.poll.records", "100"). It returns an error for an
// invalid value, and one that wraps [ErrUnknownProperty] for an unsupported name.
func (o *Options) Set(name, value string) error {
	i, ok := slices.BinarySearchFunc(properties, name, func(p property, name string) int {
		return strings.Compare(p.name, name)
	})
	if !ok {
		return fmt.Errorf("consumer: %s: %w", name, ErrUnknownProperty)
	}
	if err := properties[i].set(o, value); err != nil {
		return fmt.Errorf("consumer: %s=%s: %w", name, value, err)
	}
	return nil
}

func (o *Options) checkProtocol() error {
	if o.Protocol != "" && o.Protocol != ClassicProtocol && o.Protocol != ConsumerProtocol {
		return fmt.Errorf("group.protocol %s: must be classic or consumer", o.Protocol)
	}
	return nil
}

func (o *Options) checkAssignors() error {
	for _, a := range o.Assignors {
		if _, ok := balancers[a]; !ok {
			return fmt.Errorf(
				"partition.assignment.strategy %s: must be range, roundrobin, sticky or cooperative-sticky", a)
		}
	}
	return nil
}

// complete checks the options and fills in the defaults.
func (o *Options) complete() error {
	for _, check := range []error{o.checkProtocol(), o.checkAssignors()} {
		if check != nil {
			return fmt.Errorf("consumer: %w", check)
		}
	}
	subscribed := len(o.Topics) > 0 || o.TopicPattern != nil
	switch {
	case len(o.BootstrapServers) == 0:
		return errors.New("consumer: bootstrap.servers is empty: name a broker as host:port")
	case len(o.Topics) > 0 && o.TopicPattern != nil:
		return errors.New("consumer: Topics and TopicPattern exclude each other")
	case subscribed && o.GroupID == "":
		return errors.New("consumer: a subscription needs a group.id; without a group use Assign")
	case o.Reset.kind == resetByDuration && o.Reset.back < 0:
		return errors.New("consumer: auto.offset.reset: the duration must not be negative")
	}
	fill(&o.ClientID, "stele-consumer")
	fill(&o.Protocol, ClassicProtocol)
	if len(o.Assignors) == 0 {
		o.Assignors = []Assignor{RangeAssignor, CooperativeStickyAssignor}
	}
	fill(&o.AutoCommitInterval, 5*time.Second)
	fill(&o.FetchMinBytes, 1)
	fill(&o.FetchMaxWait, 500*time.Millisecond)
	fill(&o.FetchMaxBytes, 50<<20)
	fill(&o.MaxPartitionFetchBytes, 1<<20)
	fill(&o.MaxPollRecords, 500)
	fill(&o.MaxPollInterval, 5*time.Minute)
	fill(&o.SessionTimeout, 45*time.Second)
	fill(&o.HeartbeatInterval, min(3*time.Second, o.SessionTimeout/3))
	fill(&o.RequestTimeout, 30*time.Second)
	fill(&o.APITimeout, 2*o.RequestTimeout)
	fill(&o.RetryBackoff, 100*time.Millisecond)
	fill(&o.RetryBackoffMax, max(time.Second, o.RetryBackoff))
	fill(&o.MetadataMaxAge, 5*time.Minute)
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	for name, d := range map[string]time.Duration{
		"auto.commit.interval.ms": o.AutoCommitInterval, "fetch.max.wait.ms": o.FetchMaxWait,
		"max.poll.interval.ms": o.MaxPollInterval,
		"session.timeout.ms":   o.SessionTimeout, "heartbeat.interval.ms": o.HeartbeatInterval,
		"request.timeout.ms": o.RequestTimeout,
		"retry.backoff.ms":   o.RetryBackoff, "metadata.max.age.ms": o.MetadataMaxAge,
	} {
		if d < 0 {
			return fmt.Errorf("consumer: %s must not be negative", name)
		}
	}
	if o.APITimeout < 0 {
		return errors.New("consumer: default.api.timeout.ms must not be negative")
	}
	if o.FetchMinBytes < 0 || o.FetchMaxBytes < 0 || o.MaxPartitionFetchBytes < 0 || o.MaxPollRecords < 0 {
		return errors.New("consumer: fetch sizes and max.poll.records must not be negative")
	}
	return nil
}

func fill[T comparable](at *T, value T) {
	var zero T
	if *at == zero {
		*at = value
	}
}
