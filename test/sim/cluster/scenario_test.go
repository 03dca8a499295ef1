package cluster

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/stelelog/stele/internal/base/config"
)

// scenario is what a seed selects before the run starts.
type scenario struct {
	seed uint64
	// lossless limits the faults to those that the guarantees cover: min.insync.replicas is 2, no unclean election is
	// allowed, and only the host fragile loses data that it has acknowledged. No check then excuses anything,
	// except as world.mustLoseNothing says.
	lossless bool
	fragile  int
	flushed  bool // every append is synced, so any host may lose power
	eligible bool // eligible leader replicas are kept (KIP-966)

	transactions, compaction, tiering, reassignment, voterChanges, clockSteps, secured, bitRot bool
	shareGroups                                                                                bool
	// balancing runs the balancer during the faults, and lets an operator drain brokers.
	balancing bool
	// declaredReader adds the topic inbox.
	declaredReader bool
	// mirroring is set for the two clusters of TestMirrorSim.
	mirroring bool
	// backup is remote.log.backup.interval.ms, or 0 without backup.
	backup time.Duration
	// shortHistory lets restore points expire during the run.
	shortHistory bool
	// transactionVersion is the feature level. Below 2, all producers use the older protocol.
	transactionVersion int16
	// classicMembers is the percentage of Go consumers that use the classic protocol, or -1 without such consumers.
	classicMembers int

	// damagedFiles lets faults damage the files of the fragile host. disaster is empty, or follows the other faults.
	damagedFiles bool
	disaster     string

	faultInterval time.Duration // mean
	segmentBytes  int
	settings      []string // override those of nodeConfig
}

// The names of the disasters.
const (
	allRolledBack = "rollback"
	cloned        = "clone"
	restored      = "restore"
	quorumLost    = "quorum-loss"
	objectDamaged = "object"
)

const orphanCheckInterval = 40 * time.Second

// storeSettings are those of a cluster with tiering or backup.
var storeSettings = []string{
	"remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket",
	"remote.log.manager.task.interval.ms=2000",
	fmt.Sprint("remote.log.manager.orphan.check.interval.ms=", orphanCheckInterval.Milliseconds()),
	// Without backup, a coordinator's new leader removes orphans only after the next point, which must come before the run ends.
	"remote.log.storage.snapshot.interval.ms=90000",
	"remote.log.index.file.cache.total.size.bytes=500000",
}

// extremes are the settings of which each seed picks about a quarter.
var extremes = [][]string{
	{
		"replica.fetch.max.bytes=0", "replica.fetch.response.max.bytes=0", "replica.fetch.min.bytes=0",
		"replica.fetch.min.bytes=100000",
	},
	{"replica.fetch.backoff.ms=100", "num.replica.fetchers=1024"},
	{"max.incremental.fetch.session.cache.slots=0", "max.incremental.fetch.session.cache.slots=1"},
	{"log.index.interval.bytes=0", "log.index.interval.bytes=2147483647", "log.index.size.max.bytes=36"},
	{"log.segment.delete.delay.ms=0", "log.segment.delete.delay.ms=60000"},
	{"log.cleaner.dedupe.buffer.size=1024", "log.cleaner.threads=4"},
	{"log.cleaner.delete.retention.ms=0", "log.cleaner.delete.retention.ms=20000"},
	{"replica.high.watermark.checkpoint.interval.ms=9223372036854775807", "log.flush.offset.checkpoint.interval.ms=500"},
	{"log.max.open.files=16", "log.roll.ms=3000"},
	{"fetch.max.bytes=1024"},
}

// securedControllers make the faults hit authentication, re-authentication and the loading of ACLs too.
var securedControllers = []string{
	"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT", "connections.max.reauth.ms=20000",
	"sasl.enabled.mechanisms=PLAIN", "sasl.mechanism.controller.protocol=PLAIN",
	"sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required " +
		"username=node password=p user_node=p;",
	"authorizer.class.name=" + config.StandardAuthorizer, "super.users=User:node", "allow.everyone.if.no.acl.found=true",
}

// newScenario returns the scenario of a seed. Odd seeds are lossless.
func newScenario(seed uint64) scenario {
	rng := rand.New(rand.NewPCG(seed, 0x5ce9))
	chance := func(percent int) bool { return rng.IntN(100) < percent }
	s := scenario{
		seed: seed, lossless: seed%2 == 1, fragile: 1 + rng.IntN(hostCount), flushed: chance(25), eligible: chance(60),
		transactions: chance(70), compaction: chance(60), tiering: chance(40), reassignment: chance(70),
		voterChanges: chance(30), clockSteps: chance(50), secured: chance(25),
		transactionVersion: pick[int16](rng, 0, 2, 2, 2), classicMembers: pick(rng, -1, 0, 50, 100),
		faultInterval: pick(rng, 1500*time.Millisecond, 3*time.Second, 6*time.Second),
		segmentBytes:  pick(rng, 1000, 1000, 20000),
	}
	s.bitRot = chance(40) && s.lossless
	s.eligible, s.flushed = s.eligible || s.lossless, s.flushed && s.lossless
	add := func(selected bool, settings ...string) {
		if selected {
			s.settings = append(s.settings, settings...)
		}
	}
	add(s.classicMembers >= 0, "group.consumer.session.timeout.ms=10000", "group.consumer.min.session.timeout.ms=10000",
		"group.consumer.heartbeat.interval.ms=2000", "group.consumer.min.heartbeat.interval.ms=2000")
	add(s.secured, securedControllers...)
	add(s.flushed, "log.flush.interval.messages=1")
	add(s.compaction, "log.cleaner.enable=true", "log.cleaner.backoff.ms=2000", "log.cleaner.min.cleanable.ratio=0",
		"log.cleaner.dedupe.buffer.size=65536", "log.cleaner.delete.retention.ms=1000")
	add(s.tiering, storeSettings...)
	add(s.tiering,
		fmt.Sprint("follower.fetch.last.tiered.offset.enable=", chance(50)),
		fmt.Sprint("log.local.retention.bytes=", pick(rng, 0, 1000, 2000)))
	for _, choices := range extremes {
		add(chance(25), pick(rng, choices...))
	}
	s.shareGroups = chance(60)
	add(s.shareGroups, shareSettings...)
	s.damagedFiles = chance(50) && s.lossless
	add(s.bitRot || s.damagedFiles, fmt.Sprint("log.scrub.interval.ms=", scrubInterval.Milliseconds()))
	disaster := pick(rng, "", "", "", allRolledBack, quorumLost)
	if s.tiering {
		disaster = pick(rng, allRolledBack, allRolledBack, cloned, restored, quorumLost, objectDamaged)
	}
	if s.lossless {
		s.disaster = disaster
	}
	s.balancing = rand.New(rand.NewPCG(seed, 0xba1a)).IntN(100) < 80
	// The default journal would never fill up, and would make each copy of a disk large.
	journalBytes := pick(rand.New(rand.NewPCG(seed, 0x10a1)), 0, 2000, 8000, 40000)
	add(true, fmt.Sprint("log.flush.journal.bytes=", journalBytes))
	s.chooseBackup()
	// The checks of the store and of restores expect no retention by time.
	s.declaredReader = !s.tiering && s.backup == 0
	add(s.declaredReader, fmt.Sprint("log.retention.check.interval.ms=", retentionInterval.Milliseconds()), "log.initial.task.delay.ms=0")
	return s
}

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// countFeatures adds the selected features to c.
func (s scenario) countFeatures(c *coverage) {
	for name, selected := range map[string]bool{
		"no loss allowed": s.lossless, "every append synced": s.flushed, "without eligible leader replicas": !s.eligible,
		"transactions": s.transactions, "transaction.version 0": s.transactions && s.transactionVersion == 0,
		"compaction": s.compaction, "tiering": s.tiering, "reassignment": s.reassignment, "voter changes": s.voterChanges,
		"balancer": s.balancing, "share groups": s.shareGroups, "bit rot": s.bitRot, "clock steps": s.clockSteps,
		"declared reader": s.declaredReader, "backup": s.backup > 0, "SASL and ACLs": s.secured, "Go consumers, classic": s.classicMembers > 0,
		"Go consumers, KIP-848": s.classicMembers >= 0 && s.classicMembers < 100,
	} {
		if selected {
			c.hit("seeds: " + name)
		}
	}
}

// topicKind is one topic of the simulation.
type topicKind struct {
	name       string
	partitions int
	added      int // how many of the partitions are added during the faults
	replicas   int
	minISR     int
	unclean    bool
	flush      bool // flush.messages=1
	volatile   bool // it is deleted and recreated
	compacted  bool
}

// The indexes of the topics that every scenario has.
const (
	orders = iota
	events
	ledger
	scratch
)

// The topics that writers use.
var (
	payments = &topicKind{name: "payments", partitions: 2, replicas: 3, minISR: 2}
	balances = &topicKind{name: "balances", partitions: 1, replicas: 3, minISR: 2, compacted: true}
)

const (
	offsetsTopic      = "__consumer_offsets"
	transactionsTopic = "__transaction_state"
)

func (s scenario) topics() []*topicKind {
	weakMinISR := 1
	if s.lossless {
		weakMinISR = 2
	}
	kinds := []*topicKind{
		orders:  {name: "orders", partitions: 2, replicas: 3, minISR: 2},
		events:  {name: "events", partitions: 3, added: 1, replicas: 3, minISR: weakMinISR, unclean: !s.lossless},
		ledger:  {name: "ledger", partitions: 1, replicas: 3, minISR: 2, flush: true},
		scratch: {name: "scratch", partitions: 1, replicas: 2, minISR: weakMinISR, volatile: true},
	}
	if s.transactions {
		kinds = append(kinds, payments)
	}
	if s.compaction {
		kinds = append(kinds, balances)
	}
	return kinds
}
