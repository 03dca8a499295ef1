package sharepartition

import (
	"bytes"
	"testing"

	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/record"
)

func TestDamagedRecordIsNotCopiedToTheDeadLetterTopic(t *testing.T) {
	t.Parallel()
	builder := record.NewBuilder(record.BuilderOptions{})
	if err := builder.Append(0, nil, []byte("value"), nil); err != nil {
		t.Fatal(err)
	}
	batch := builder.Bytes()
	reader := &sourceReader{runs: []share.Run{{Range: share.Range{First: 0, Last: 0}}}, limit: 1 << 20}
	if reader.decode(batch, 0); reader.records[0] == nil {
		t.Fatal("the intact record was not read, want it to be")
	}
	batch[bytes.Index(batch, []byte("value"))] ^= 1
	if reader.decode(batch, 0); reader.records[0] != nil {
		t.Errorf("the damaged record was read as %q, want it to be left out", reader.records[0].Value)
	}
}
