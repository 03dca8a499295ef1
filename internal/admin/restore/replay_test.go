package restore

import (
	"errors"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/protocol/record"
)

const bankProducer = 7

// logOf numbers batches of one record each.
func logOf(all ...record.Batch) batches {
	return func(yield func(record.Batch, error) bool) {
		for i, batch := range all {
			batch.SetBaseOffset(int64(i))
			if !yield(batch, nil) {
				return
			}
		}
	}
}

func transactionBatch(t *testing.T, id string, state txn.State) record.Batch {
	key, value, err := txn.EncodeRecord(&txn.Record{ID: id, Value: &txn.Metadata{
		ProducerID: bankProducer, State: state, Partitions: []kafka.TopicPartition{{Topic: kafka.GroupTopic}, {Topic: "ledger"}},
	}})
	builder := record.NewBuilder(record.BuilderOptions{})
	if err := errors.Join(err, builder.Append(0, key, value, nil)); err != nil {
		t.Fatal(err)
	}
	return builder.Bytes()
}

// pendingOffset returns a transactional commit of the group bank in the topic transfers with the given ID.
func pendingOffset(t *testing.T, at int64, topicID kafka.UUID) record.Batch {
	key, value, err := group.EncodeRecord(&group.OffsetCommitRecord{
		Group: "bank", Topic: "transfers", Value: &group.OffsetCommitValue{Offset: at, ExpireTimestamp: -1, TopicID: topicID},
	})
	builder := record.NewBuilder(record.BuilderOptions{Producer: &record.Producer{ID: bankProducer}, Transactional: true})
	if err := errors.Join(err, builder.Append(0, key, value, nil)); err != nil {
		t.Fatal(err)
	}
	return builder.Bytes()
}

func marker(commit bool) record.Batch {
	return record.NewEndTxnBatch(record.EndTxnMarker{Commit: commit, ProducerID: bankProducer}, 0)
}

func TestAnOpenTransactionCommitsItsOffsetsAndRecordsOnlyIfItsDecisionIsInThePoint(t *testing.T) {
	for name, c := range map[string]struct {
		states           []txn.State
		inexact, commits bool
	}{
		"undecided":                  {states: []txn.State{txn.Ongoing}},
		"decided to commit":          {states: []txn.State{txn.Ongoing, txn.PrepareCommit}, commits: true},
		"decided to abort":           {states: []txn.State{txn.Ongoing, txn.PrepareAbort}},
		"after an earlier commit":    {states: []txn.State{txn.PrepareCommit, txn.CompleteCommit, txn.Ongoing}},
		"decided at some other time": {states: []txn.State{txn.PrepareCommit}, inexact: true},
	} {
		var transactions []record.Batch
		for _, state := range c.states {
			transactions = append(transactions, transactionBatch(t, "bank", state))
		}
		id := bankTopics[0].ID
		commits := logOf(pendingOffset(t, 10, id), marker(true), pendingOffset(t, 15, id), marker(false), pendingOffset(t, 20, id))
		state := newCoordinators(bankTopics)
		err := errors.Join(state.replayTransactions(logOf(transactions...), !c.inexact), state.replayGroups(commits, true))
		wantOffset := int64(10)
		if c.commits {
			wantOffset = 20
		}
		if err != nil || len(state.offsets) != 1 || state.offsets[0].at != wantOffset {
			t.Errorf("%s: got the offsets %+v (%v), want %d", name, state.offsets, err, wantOffset)
		}
		if got := state.committing["ledger"][bankProducer]; got != c.commits {
			t.Errorf("%s: the records commit: %t, want %t", name, got, c.commits)
		}
	}
}

func TestAnOffsetOfAnEarlierTopicWithTheSameNameIsLeftOut(t *testing.T) {
	state := newCoordinators(bankTopics)
	err := state.replayGroups(logOf(pendingOffset(t, 10, kafka.UUID{9}), marker(true)), true)
	if err != nil || len(state.offsets) != 0 {
		t.Errorf("got the offsets %+v (%v), want none", state.offsets, err)
	}
}

func TestTheDeadLetterOfASkipCommitsButIsNoOutputOfTheGroup(t *testing.T) {
	for id, wantOutputs := range map[string]int{"bank": 1, "stele-skip-bank-transfers-0": 0} {
		state := newCoordinators(bankTopics)
		transactions := logOf(transactionBatch(t, id, txn.PrepareCommit))
		commits := logOf(pendingOffset(t, 10, bankTopics[0].ID), marker(true))
		if err := errors.Join(state.replayTransactions(transactions, true), state.replayGroups(commits, true)); err != nil {
			t.Fatal(err)
		}
		r := &Restore{coordinators: state}
		if got := r.outputsOf("bank"); len(got) != wantOutputs {
			t.Errorf("%s: the group writes to %v, want %d topics", id, got, wantOutputs)
		}
		if !state.committing["ledger"][bankProducer] {
			t.Errorf("%s: the transaction aborts, want it to commit", id)
		}
	}
}
