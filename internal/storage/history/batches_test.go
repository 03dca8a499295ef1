package history

import (
	"testing"

	"github.com/stelelog/stele/internal/protocol/record"
)

func TestBatchesAgreeOnlyIfEveryCommonRecordIsEqual(t *testing.T) {
	type content struct {
		timestamp          int64
		key, value, header string
	}
	build := func(records ...content) record.Batch {
		builder := record.NewBuilder(record.BuilderOptions{})
		for _, r := range records {
			headers := []record.Header{{Key: []byte("h"), Value: []byte(r.header)}}
			if err := builder.Append(r.timestamp, []byte(r.key), []byte(r.value), headers); err != nil {
				t.Fatalf("append: %v, want no error", err)
			}
		}
		return builder.Bytes()
	}
	first := content{1, "k", "v", "x"}
	original := build(first, content{2, "k", "v", "x"})
	for name, c := range map[string]struct {
		other record.Batch
		want  bool
	}{
		"the same batch":       {original, true},
		"one record fewer":     {build(first), true},
		"another timestamp":    {build(first, content{3, "k", "v", "x"}), false},
		"another key":          {build(first, content{2, "K", "v", "x"}), false},
		"another value":        {build(first, content{2, "k", "V", "x"}), false},
		"another header":       {build(first, content{2, "k", "v", "X"}), false},
		"an undecodable batch": {original[:len(original)-3], false},
	} {
		forward, backward := SameRecords(original, c.other), SameRecords(c.other, original)
		if forward != c.want || backward != c.want {
			t.Errorf("%s: got %t and, reversed, %t; want %t", name, forward, backward, c.want)
		}
	}
}

func TestHeadersDivergeUnlessCompactionExplainsTheirDifference(t *testing.T) {
	build := func(value string, epoch int32) record.Batch {
		builder := record.NewBuilder(record.BuilderOptions{})
		if err := builder.Append(1, []byte("k"), []byte(value), nil); err != nil {
			t.Fatal(err)
		}
		b := builder.Bytes()
		b.SetPartitionLeaderEpoch(epoch)
		return b
	}
	for name, c := range map[string]struct {
		other record.Batch
		want  Relation
	}{
		"the same batch":            {build("v", 1), Same},
		"another value":             {build("w", 1), Diverges},
		"another epoch":             {build("v", 2), Diverges},
		"emptied":                   {record.EmptyBatch(build("v", 1)), Unknown},
		"emptied, of another epoch": {record.EmptyBatch(build("v", 2)), Diverges},
	} {
		if got := CompareBatches(build("v", 1), c.other); got != c.want {
			t.Errorf("%s: the relation is %d, want %d", name, got, c.want)
		}
	}
}
