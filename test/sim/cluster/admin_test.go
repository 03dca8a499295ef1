package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// admin continuously reassigns replicas, elects leaders, recreates and undeletes topics, and deletes records.
type admin struct{ *client }

func (a *admin) run(ctx context.Context) {
	defer a.close()
	for a.step(ctx, 3*time.Second) {
		k := a.w.kinds[a.rng.IntN(len(a.w.kinds))]
		switch n := a.rng.IntN(37); {
		case !a.w.reassignment && (n < 6 || (n >= 16 && n < 18)):
		case n < 6:
			a.reassign(ctx, k)
		case n < 10:
			a.elect(ctx, k, 0)
		case n < 12:
			if k.unclean {
				a.elect(ctx, k, 1)
			}
		case n < 16:
			a.deleteRecords(ctx, a.w.kinds[pick(a.rng, events, scratch)])
		case n < 18:
			a.deleteAndElect(ctx)
		case n < 19:
			a.recreate(ctx)
		case n < 24:
			a.moveToDirectory(ctx, a.anyNode(), k, int32(a.rng.IntN(k.partitions)))
		case n < 26:
			a.moveOnIsolatedLeader(ctx)
		case n < 29:
			a.reconfigure(ctx)
		case n < 32:
			a.giveUpWipedLeaders(ctx)
		case n >= 35:
			if a.w.eligible {
				a.deleteAndUndelete(ctx)
			}
		case a.w.voterChanges:
			a.changeVoter(ctx, a.anyNode())
		}
	}
}

// changeVoter adds a controller to the quorum, or removes it if at least two other voters remain.
func (a *admin) changeVoter(ctx context.Context, id int) {
	n := a.w.hosts[a.anyNode()-1].node()
	if n == nil || n.Quorum() == nil {
		return
	}
	voters := n.Quorum().Status().Voters
	i := slices.IndexFunc(voters, func(v quorum.Voter) bool { return int(v.VoterID) == id })
	if i < 0 {
		a.w.lines.logf("add voter %d: %v", id, a.addVoter(ctx, id))
	} else if len(voters) > 2 {
		req := &kmsg.RemoveRaftVoterRequest{
			ClusterID: new(clusterID), VoterID: int32(id), VoterDirectoryID: voters[i].VoterDirectoryID,
		}
		resp, err := a.request(ctx, a.anyNode(), 6*time.Second, req)
		if err == nil {
			if err = kerr.ErrorForCode(resp.(*kmsg.RemoveRaftVoterResponse).ErrorCode); err == nil {
				a.w.coverage.hit("admin: voter removed")
			}
		}
		a.w.lines.logf("remove voter %d: %v", id, err)
	}
}

func (a *admin) addVoter(ctx context.Context, id int) error {
	n := a.w.hosts[id-1].node()
	if n == nil {
		return fmt.Errorf("node %d is down", id)
	}
	req := &kmsg.AddRaftVoterRequest{
		ClusterID: new(clusterID), TimeoutMillis: 5000, VoterID: int32(id), VoterDirectoryID: n.Identity().DirectoryID,
		Listeners:        []kmsg.AddRaftVoterRequestListener{{Name: "CONTROLLER", Host: fmt.Sprint("n", id), Port: 9093}},
		AckWhenCommitted: true,
	}
	resp, err := a.request(ctx, a.anyNode(), 6*time.Second, req)
	if err != nil {
		return err
	}
	if err = kerr.ErrorForCode(resp.(*kmsg.AddRaftVoterResponse).ErrorCode); err == nil {
		a.w.coverage.hit("admin: voter added")
	} else if errors.Is(err, kerr.DuplicateVoter) {
		return nil
	}
	return err
}

// downgrade sets a feature to level 0.
func (a *admin) downgrade(ctx context.Context, feature string) error {
	req := &kmsg.UpdateFeaturesRequest{
		TimeoutMillis: 3000, FeatureUpdates: []kmsg.UpdateFeaturesRequestFeatureUpdate{{Feature: feature, UpgradeType: 2}},
	}
	resp, err := a.request(ctx, a.anyNode(), 5*time.Second, req)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.(*kmsg.UpdateFeaturesResponse).ErrorCode)
}

// moveToDirectory moves a replica to the broker's other log directory, and sometimes cancels the move.
func (a *admin) moveToDirectory(ctx context.Context, node int, k *topicKind, partition int32) {
	dir := "/d1"
	if a.w.hosts[node-1].has(fmt.Sprintf("/d1/%s-%d", k.name, partition)) == (a.rng.IntN(5) > 0) {
		dir = "/d2"
	}
	req := kmsg.NewPtrAlterReplicaLogDirsRequest()
	req.Dirs = []kmsg.AlterReplicaLogDirsRequestDir{
		{Dir: dir, Topics: []kmsg.AlterReplicaLogDirsRequestDirTopic{{Topic: k.name, Partitions: []int32{partition}}}},
	}
	a.w.lines.logf("node %d is to move %s-%d to %s", node, k.name, partition, dir)
	_, _ = a.request(ctx, node, 4*time.Second, req)
}

// moveOnIsolatedLeader starts a slow directory move on a leader that only clients can reach. The future replica copies
// records that are truncated and replaced between two of its fetches.
func (a *admin) moveOnIsolatedLeader(ctx context.Context) {
	k := a.w.kinds[events]
	_ = a.set(ctx, "", moveRate, "25")
	defer func() { _ = a.set(ctx, "", moveRate, "1000000") }()
	a.deleteFrom(ctx, k, 0)
	_, leader := a.w.replicasOf(k.name, 0)
	if leader < 1 {
		return
	}
	a.w.lines.logf("node %d is cut off from the other nodes", leader)
	for _, other := range a.w.hosts {
		if other.id != int(leader) {
			a.w.after(12*time.Second, a.w.net.Block(int(leader), other.id))
		}
	}
	a.moveToDirectory(ctx, int(leader), k, 0)
	a.rest(ctx, 6*time.Second)
}

const moveRate = "replica.alter.log.dirs.io.max.bytes.per.second"

// reconfigure changes a setting that replication depends on.
func (a *admin) reconfigure(ctx context.Context) {
	settings := []struct {
		topic, name string
		values      []string
	}{
		{"orders", "min.insync.replicas", []string{"1", "2", "2"}},
		{"events", "min.insync.replicas", []string{"1", "1", "2"}},
		{"events", "unclean.leader.election.enable", []string{"true", "true", "false"}},
		{"", moveRate, []string{"5000", "1000000"}},
	}
	s := settings[a.rng.IntN(len(settings))]
	if s.topic == "" || !a.w.lossless {
		_ = a.set(ctx, s.topic, s.name, pick(a.rng, s.values...))
	}
}

// set changes a setting of a topic, or with "" of all brokers.
func (a *admin) set(ctx context.Context, topic, name, value string) error {
	resource := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic,
		ResourceName: topic,
		Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}}}
	if topic == "" {
		resource.ResourceType = kmsg.ConfigResourceTypeBroker
	}
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = append(req.Resources, resource)
	a.w.lines.logf("set %s=%s on %q", name, value, topic)
	resp, err := a.request(ctx, a.anyNode(), 4*time.Second, req)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode)
}

// giveUpWipedLeaders requests unclean elections for partitions whose in-sync replicas have all lost their disks. Only an
// operator can recover them.
func (a *admin) giveUpWipedLeaders(ctx context.Context) {
	a.giveUpLostTopic(ctx)
	req := kmsg.NewPtrElectLeadersRequest()
	req.ElectionType, req.TimeoutMillis = 1, 3000
	// With one fragile node, the others should suffice without an operator. But if a directory of one has failed too, the
	// controller cannot know that it lost nothing. The election must then still lose nothing.
	directoryFailed := func(attrs map[string]string) bool { return attrs["reason"] == "directory-offline" }
	othersSuffice := a.w.lossless && !slices.ContainsFunc(a.w.lines.warnings(a.w.lines.began), directoryFailed)
	a.w.mu.Lock()
	for _, t := range a.w.decided.names {
		for _, p := range t.partitions {
			hasDisk := func(id int32) bool {
				return !a.w.decided.directoryGone(p, id) || a.w.hosts[id-1].lost(true).IsZero()
			}
			wiped := p.leader < 0 && len(p.elr) == 0 && !slices.ContainsFunc(slices.Concat(p.isr, p.lastKnown), hasDisk)
			// A partition that is created while all other brokers are fenced has no eligible replica, as in Kafka.
			onlyOneWasEverInSync := len(p.joined) == 1
			if wiped && (!othersSuffice || onlyOneWasEverInSync) {
				req.Topics = append(req.Topics, kmsg.ElectLeadersRequestTopic{Topic: t.name, Partitions: []int32{p.id}})
			}
		}
	}
	a.w.mu.Unlock()
	if len(req.Topics) > 0 {
		a.requestElections(ctx, req)
	}
}

// giveUpDamagedReplicas follows the advice for replicas that stay offline because their files are damaged. If the partition
// waits for one, it requests an election, because the controller cannot know that the other replicas lost nothing in
// their crashes. That must still lose nothing. Otherwise it removes a directory whose topic cannot be identified.
func (a *admin) giveUpDamagedReplicas(ctx context.Context) {
	// A snapshot can lack the directory of a replica that its checkpoints still list. That replica counts as damaged too.
	mayBeDamaged := a.w.damagedFiles || a.w.lines.hasMissingDirectory()
	if !mayBeDamaged || a.w.nodesReady() != nil {
		return
	}
	h, req := a.w.hosts[a.w.fragile-1], kmsg.NewPtrElectLeadersRequest()
	req.ElectionType, req.TimeoutMillis = 1, 3000
	var unidentified []string
	a.w.mu.Lock()
	for _, t := range a.w.decided.names {
		for _, p := range t.partitions {
			offline := !t.deleted && slices.Contains(p.replicas, int32(h.id)) && a.w.replicaAt(h.id, t.id, p.id) == nil
			switch {
			case offline && p.leader < 0:
				req.Topics = append(req.Topics, kmsg.ElectLeadersRequestTopic{Topic: t.name, Partitions: []int32{p.id}})
			case offline && p.leader != int32(h.id):
				unidentified = append(unidentified, h.unidentifiedDirs(p.String())...)
			}
		}
	}
	a.w.mu.Unlock()
	if len(req.Topics) > 0 {
		a.w.lines.logf("the operator gives up the damaged replicas of %v", req.Topics)
		a.requestElections(ctx, req)
	} else if len(unidentified) > 0 {
		a.w.coverage.excuse(directoryRemoved)
		a.w.lines.logf("the operator removes %v of node %d", unidentified, h.id)
		h.stopFor(time.Second, func() { h.wipe(unidentified...) })
	}
}

// replaceBlockedLeader follows the advice for a leader whose damage no other replica can repair or replicate past: it
// stops the broker and elects another replica. That must still lose no acknowledged record.
func (a *admin) replaceBlockedLeader(ctx context.Context) {
	if !a.w.damagedFiles || a.w.nodesReady() != nil {
		return
	}
	h := a.w.hosts[a.w.fragile-1]
	for _, attrs := range a.w.lines.warnings(h.now().began) {
		if !strings.Contains(attrs["cause"], "stop it and run `stele partition elect --unclean") {
			continue
		}
		for _, p := range a.w.partitionsOf(attrs["topic"]) {
			leads := func() bool {
				a.w.mu.Lock()
				defer a.w.mu.Unlock()
				return p.leader == int32(h.id) && len(p.isr) == 1
			}
			if fmt.Sprint(p.id) != attrs["partition"] || !leads() {
				continue
			}
			req := kmsg.NewPtrElectLeadersRequest()
			req.ElectionType, req.TimeoutMillis = 1, 3000
			req.Topics = []kmsg.ElectLeadersRequestTopic{{Topic: p.topic.name, Partitions: []int32{p.id}}}
			a.w.lines.logf("the operator stops node %d and elects another leader of %s", h.id, p)
			h.stopFor(time.Second, func() {
				for range 3 { // the node may have been the active controller
					time.Sleep(3 * time.Second)
					a.requestElections(ctx, req)
				}
			})
			return
		}
	}
}

// requestElections sends req, and tells the oracle of the losses that the operator accepts with it.
func (a *admin) requestElections(ctx context.Context, req *kmsg.ElectLeadersRequest) {
	a.w.mu.Lock()
	for _, t := range req.Topics {
		if req.ElectionType == 1 {
			a.w.uncleanRequests[topicPartition{t.Topic, t.Partitions[0]}] = time.Now()
		}
	}
	a.w.mu.Unlock()
	_, _ = a.request(ctx, a.anyNode(), 4*time.Second, req)
}

// reassign starts or cancels a partition reassignment.
func (a *admin) reassign(ctx context.Context, k *topicKind) {
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.TimeoutMillis = 3000
	p := kmsg.NewAlterPartitionAssignmentsRequestTopicPartition()
	p.Partition = int32(a.rng.IntN(k.partitions))
	if a.rng.IntN(6) > 0 {
		for _, i := range a.rng.Perm(len(a.w.hosts))[:k.replicas] {
			p.Replicas = append(p.Replicas, int32(i+1))
		}
	}
	t := kmsg.NewAlterPartitionAssignmentsRequestTopic()
	t.Topic, t.Partitions = k.name, append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	resp, err := a.request(ctx, a.anyNode(), 4*time.Second, req)
	if err != nil {
		return
	}
	if r := resp.(*kmsg.AlterPartitionAssignmentsResponse); r.ErrorCode == 0 && len(r.Topics) == 1 &&
		len(r.Topics[0].Partitions) == 1 && r.Topics[0].Partitions[0].ErrorCode == 0 {
		a.w.coverage.hit("admin: reassignment")
		a.w.lines.logf("%s-%d is moved to %v", k.name, p.Partition, p.Replicas)
	}
}

// elect requests a preferred (kind 0) or unclean (kind 1) election.
func (a *admin) elect(ctx context.Context, k *topicKind, kind int8) {
	req := kmsg.NewPtrElectLeadersRequest()
	req.ElectionType, req.TimeoutMillis = kind, 3000
	t := kmsg.NewElectLeadersRequestTopic()
	t.Topic, t.Partitions = k.name, []int32{int32(a.rng.IntN(k.partitions))}
	req.Topics = append(req.Topics, t)
	a.requestElections(ctx, req)
}

// deleteRecords deletes committed records from a topic that allows it.
func (a *admin) deleteRecords(ctx context.Context, k *topicKind) {
	a.deleteFrom(ctx, k, a.rng.IntN(k.partitions))
}

// deleteAndElect deletes records while a follower lags and then elects it, so that the leader has the lowest log start
// offset.
func (a *admin) deleteAndElect(ctx context.Context) {
	k := a.w.kinds[events]
	partition := a.rng.IntN(k.partitions)
	replicas, leader := a.w.replicasOf(k.name, int32(partition))
	if len(replicas) < 3 || leader < 1 {
		return
	}
	for replicas[0] == leader {
		a.rng.Shuffle(len(replicas), func(i, j int) { replicas[i], replicas[j] = replicas[j], replicas[i] })
	}
	l := a.w.hosts[replicas[0]-1].now()
	if l == nil {
		return
	}
	l.lagging.Store(int64(3 * time.Second))
	a.w.after(3*time.Second, func() { l.lagging.Store(0) })
	a.deleteFrom(ctx, k, partition)
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.TimeoutMillis = 2000
	p := kmsg.NewAlterPartitionAssignmentsRequestTopicPartition()
	p.Partition, p.Replicas = int32(partition), replicas
	t := kmsg.NewAlterPartitionAssignmentsRequestTopic()
	t.Topic, t.Partitions = k.name, append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	if _, err := a.request(ctx, a.anyNode(), 2*time.Second, req); err != nil {
		return
	}
	prefer := kmsg.NewPtrElectLeadersRequest()
	prefer.TimeoutMillis = 2000
	pt := kmsg.NewElectLeadersRequestTopic()
	pt.Topic, pt.Partitions = k.name, []int32{int32(partition)}
	prefer.Topics = append(prefer.Topics, pt)
	_, _ = a.request(ctx, a.anyNode(), 2*time.Second, prefer)
}

// A deletion is a DeleteRecords request, and the leader epochs of the log that it was sent to.
type deletion struct {
	before       int64
	epochs       leaderepoch.Cache
	sent         time.Time
	applied      time.Time // when the leader was seen to have applied it, or zero; the request may still have timed out
	acknowledged bool
}

func epochsOf(p *replica.Partition) leaderepoch.Cache {
	epochs, _ := leaderepoch.New(p.LeaderEpochs()...) // a log's own entries are valid
	return epochs
}

// covers reports whether d applied to the record at offset of a log with these epochs, and not to another record that
// had its offset before an unclean election. It also covers an older record that returns to a deleted offset with an old
// disk: the deletion has removed the leader epochs by which a group could tell the two apart.
func (d *deletion) covers(offset int64, epochs leaderepoch.Cache) bool {
	then, existed := d.epochs.ForOffset(offset)
	now, exists := epochs.ForOffset(offset)
	return offset < d.before && existed && exists && now <= then
}

func (a *admin) deleteFrom(ctx context.Context, k *topicKind, partition int) {
	topic, to, err := a.leader(ctx, k.name, partition)
	if err != nil {
		return
	}
	req := kmsg.NewPtrDeleteRecordsRequest()
	req.TimeoutMillis = 700
	p := kmsg.NewDeleteRecordsRequestTopicPartition()
	one := a.w.replicaAt(to.leader, topic.id, int32(partition))
	if one == nil {
		return
	}
	// One below the high watermark is often inside a batch.
	p.Partition, p.Offset = int32(partition), max(0, one.Positions().HighWatermark-pick[int64](a.rng, 0, 0, 1))
	tp, d := topicPartition{k.name, p.Partition}, &deletion{before: p.Offset, epochs: epochsOf(one), sent: time.Now()}
	a.w.mu.Lock()
	a.w.deletions[tp] = append(a.w.deletions[tp], d)
	a.w.mu.Unlock()
	t := kmsg.NewDeleteRecordsRequestTopic()
	t.Topic, t.Partitions = k.name, append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	resp, err := a.request(ctx, to.leader, 5*time.Second, req)
	a.stale = true
	if one.Positions().LogStart >= d.before {
		a.w.mu.Lock()
		d.applied = time.Now()
		a.w.mu.Unlock()
	}
	if err != nil {
		return
	}
	if r := resp.(*kmsg.DeleteRecordsResponse); len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1 &&
		r.Topics[0].Partitions[0].ErrorCode == 0 {
		a.w.mu.Lock()
		d.acknowledged = true
		a.w.mu.Unlock()
		a.w.coverage.hit("admin: records deleted")
		a.w.lines.logf("records of %s are deleted up to %d", k.name, r.Topics[0].Partitions[0].LowWatermark)
	}
}

// recreate deletes the volatile topic, and makes another of its name.
func (a *admin) recreate(ctx context.Context) {
	k := a.w.kinds[scratch]
	if _, deleted := a.deleteTopic(ctx, k); deleted {
		a.w.coverage.hit("admin: topic recreated")
	}
	a.createUnlessExists(ctx, k)
}

// deleteTopic returns the ID of the topic, if the controller has confirmed its deletion.
func (a *admin) deleteTopic(ctx context.Context, k *topicKind) (id kafka.UUID, deleted bool) {
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.TimeoutMillis = 3000
	t := kmsg.NewDeleteTopicsRequestTopic()
	t.Topic = &k.name
	req.Topics, req.TopicNames = append(req.Topics, t), []string{k.name}
	if resp, err := a.request(ctx, a.anyNode(), 4*time.Second, req); err == nil {
		if r := resp.(*kmsg.DeleteTopicsResponse); len(r.Topics) == 1 && r.Topics[0].ErrorCode == 0 {
			a.w.lines.logf("%s is deleted", k.name)
			return r.Topics[0].TopicID, true
		}
	}
	return id, false
}

func (a *admin) createUnlessExists(ctx context.Context, k *topicKind) {
	for range 20 {
		err := a.w.createTopic(a.client, k)
		if err == nil || errors.Is(err, kerr.TopicAlreadyExists) || !a.rest(ctx, time.Second) {
			return
		}
	}
}
