package cluster

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	private "github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/sim/oracle"
)

// An undeleted topic keeps its topicState, so every check treats the deletion like an outage: all that was committed before
// it must be there afterwards, unless the oracle accepts the loss.

// deleteAndUndelete deletes the volatile topic, and brings it back. In between, another topic may have its name.
func (a *admin) deleteAndUndelete(ctx context.Context) {
	k := a.w.kinds[scratch]
	id, deleted := a.deleteTopic(ctx, k)
	if deleted && a.rng.IntN(3) == 0 && a.w.createTopic(a.client, k) == nil && a.rest(ctx, 2*time.Second) {
		a.w.coverage.hit("undelete: another topic had the name")
		a.deleteTopic(ctx, k)
	}
	// Without a pause, brokers may get both changes at once. With one, they may restart in between.
	if pause := pick(a.rng, 0, 0, 1, 5, 15); deleted && pause > 0 {
		a.rest(ctx, time.Duration(pause)*time.Second)
	}
	for try := 0; deleted && try < 10 && !a.undelete(ctx, k, id) && a.rest(ctx, time.Second); try++ {
	}
	a.createUnlessExists(ctx, k)
}

// undelete reports whether the controller has answered the request.
func (a *admin) undelete(ctx context.Context, k *topicKind, id kafka.UUID) (answered bool) {
	_, err := sendCall(ctx, a, private.UndeleteTopic, extension.Undelete{Name: k.name, ID: id})
	switch {
	case err == nil, errors.Is(err, kerr.TopicAlreadyExists):
		return true
	case errors.Is(err, kerr.UnknownTopicID):
		a.w.fail(fmt.Errorf("expected that %s with the id %s can be undeleted, but the controller does not know it", k.name, id))
	}
	return false
}

// giveUpLostTopic requests an unclean election for an undeleted partition of which no complete replica has a log left, as
// after its broker's disk was put back from an old copy.
func (a *admin) giveUpLostTopic(ctx context.Context) {
	req := kmsg.NewPtrElectLeadersRequest()
	req.ElectionType, req.TimeoutMillis = 1, 3000
	a.w.mu.Lock()
	if t := a.w.decided.names[a.w.kinds[scratch].name]; t != nil && !t.deleted && !t.undeleted.IsZero() {
		for _, p := range t.partitions {
			// A broker that has lost its copy without any fault keeps the cluster from converging, which fails the run.
			mustHaveLog := func(id int32) bool {
				copies := a.w.hosts[id-1].historyOf(p)
				hadLog := slices.ContainsFunc(copies.Past, func(c oracle.PastCopy) bool { return c.Before.WasCreated() })
				return len(copies.Present) > 0 || (hadLog && a.w.hosts[id-1].lost(true).IsZero())
			}
			if p.leader < 0 && len(p.elr) == 0 && !slices.ContainsFunc(p.lastKnown, mustHaveLog) {
				req.Topics = append(req.Topics, kmsg.ElectLeadersRequestTopic{Topic: t.name, Partitions: []int32{p.id}})
			}
		}
	}
	a.w.mu.Unlock()
	if len(req.Topics) > 0 {
		a.w.coverage.excuse(lostTopicGivenUp)
		a.requestElections(ctx, req)
	}
}

// mustLoseNothing reports whether the scenario allows no loss in p. Even a lossless one does if p's topic was deleted, and a
// broker has removed its replica to free a disk that stayed full: the fragile host may then have the only
// copy. The caller holds world.mu.
func (w *world) mustLoseNothing(p *partitionState) bool {
	_, removedForSpace := w.deletedOnFullDisk.Load(kafka.TopicIDPartition{TopicID: p.topic.id, Partition: p.id})
	return w.lossless && !removedForSpace
}

// mustNotDiverge reports whether a consumer of a partition must never be told of a truncation.
func (w *world) mustNotDiverge(topic kafka.UUID, partition int32) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.decided.topics[topic]
	if t == nil || t.partitions[partition] == nil {
		return w.lossless // its creation has not been replayed yet
	}
	return w.mustLoseNothing(t.partitions[partition])
}

// undeleteLag bounds how long a group coordinator that serves requests can be unaware of an undelete.
const undeleteLag = 20 * time.Second

// mayHideOffsets reports whether a group coordinator may take a topic for deleted.
func (w *world) mayHideOffsets(id kafka.UUID) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.decided.topics[id]
	return t == nil || t.deleted || time.Since(t.undeleted) < undeleteLag
}

// fullDiskPatience is how long a broker must try to write the note that keeps a deleted topic's replica. The broker waits for
// 3 seconds, but a slow disk can delay the first attempt.
const fullDiskPatience = 2 * time.Second

// noteDeletionOnFullDisk notices that a process gives up the replica of a deleted topic, because the simulator has kept
// the disk too full for the note. failure is what the simulator injects into op, or nil.
func (l *process) noteDeletionOnFullDisk(op vfs.Operation, failure *vfs.Failure) {
	if op.Kind != vfs.OpWrite && op.Kind != vfs.OpRename {
		return
	}
	partition, file := partitionOfPath(op.Name)
	writesNote := op.Kind == vfs.OpWrite && strings.HasPrefix(file, oracle.DiscardedNote)
	switch {
	case writesNote && failure == nil:
		l.noteRejected.Delete(path.Dir(op.Name))
	case writesNote && errors.Is(failure.Err, syscall.ENOSPC):
		l.noteRejected.LoadOrStore(path.Dir(op.Name), l.clock())
	case strings.HasSuffix(op.To, "-delete"):
		since, wasRejected := l.noteRejected.LoadAndDelete(op.Name)
		if wasRejected && l.clock().Sub(since.(time.Time)) >= fullDiskPatience {
			l.h.noteNotKept(op.Name, parsePartition(partition))
		}
	}
}

// noteNotKept records that the replica in a directory will be missing if its topic is undeleted.
func (h *host) noteNotKept(dir string, tp topicPartition) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.w.coverage.hit("undelete: a full disk did not keep a replica")
	h.w.lines.notKept.Store(fmt.Sprintf("%s%d %s %d", h.w.nodePrefix, h.w.machine(h.id), tp.topic, tp.partition), true)
	for _, removed := range h.reader.Directory(h.disks, dir) {
		h.w.deletedOnFullDisk.Store(kafka.TopicIDPartition{TopicID: removed.Topic, Partition: tp.partition}, true)
	}
}
