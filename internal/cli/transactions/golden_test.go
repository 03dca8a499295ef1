package transactions

import (
	"testing"

	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	transcript.Check(t, transactionCases, NewCommand)
}

func transactionCases() []transcript.Case {
	txn := transactions.Transaction{
		ID: "billing-1", State: "Ongoing", ProducerID: 4001, ProducerEpoch: 17, TimeoutMs: 900_000, AgeMs: 130_000,
		Coordinator: 1, ClientID: "biller", ClientHost: "/10.0.0.17",
		Partitions: map[string][]int32{"big": transcript.Each(200, func(i int32) int32 { return i }), "orders": {0, 2}},
	}
	open := transcript.Each(200, func(i int32) transactions.OpenTransaction {
		if i == 150 {
			return transactions.OpenTransaction{Topic: "big", Partition: i, ProducerID: 77, AgeMs: 3 * 86_400_000, Hanging: true}
		}
		return transactions.OpenTransaction{
			Topic: "big", Partition: i, StartOffset: 1400, ProducerID: txn.ProducerID, AgeMs: txn.AgeMs, ID: txn.ID,
			State: txn.State, ClientID: txn.ClientID, ClientHost: txn.ClientHost,
		}
	})
	return []transcript.Case{
		transcript.Of("txn describe billing-1", "open in 202 partitions",
			func(e *command.Env) error { return showTxn(e, txn) }),
		transcript.Of("txn find-hanging --all", "one of 200 hangs",
			func(e *command.Env) error { return showOpenTransactions(e, open, true) }),
	}
}
