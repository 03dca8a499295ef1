//go:build interop

package interop

import (
	"context"
	"errors"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

func TestAProducerGoesOnAfterItsTransactionHasTimedOut(t *testing.T) {
	t.Parallel()
	node := newTarget(t, "transaction.abort.timed.out.transaction.cleanup.interval.ms=200")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must := func(t *testing.T, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	t.Run("java", func(t *testing.T) {
		classPath, err := reference.ClassPath(ctx)
		must(t, err)
		classPath, err = compileJava(classPath, "java/SlowTransaction.java")
		must(t, err)
		script, err := reference.Script()
		must(t, err)
		producer := exec.CommandContext(ctx, script, "java", "-cp", classPath, "SlowTransaction", node.Addr(), "java")
		out, err := producer.CombinedOutput()
		if err != nil || !strings.Contains(string(out), "committed") {
			t.Errorf("want the second transaction to commit, got the error %v after:\n%s", err, tail(string(out), 20))
		}
	})

	t.Run("franz-go", func(t *testing.T) {
		const name = "franz-go"
		client, err := kgo.NewClient(kgo.SeedBrokers(node.Addr()), kgo.TransactionalID(name), kgo.DefaultProduceTopic(name),
			kgo.TransactionTimeout(3*time.Second), kgo.AllowAutoTopicCreation())
		must(t, err)
		defer client.Close()
		must(t, client.BeginTransaction())
		must(t, client.ProduceSync(ctx, kgo.StringRecord("too slow")).FirstErr())
		harness.Eventually(t, time.Minute, 100*time.Millisecond, func() error {
			described, err := kadm.NewClient(client).DescribeTransactions(ctx, name)
			return harness.Expect(described[name].State == "CompleteAbort", "want a timeout, got %+v and the error %v", described, err)
		})
		if client.ProduceSync(ctx, kgo.StringRecord("after the timeout")).FirstErr() == nil {
			t.Fatal("want a write after the timeout to fail")
		}
		must(t, client.EndTransaction(ctx, kgo.TryAbort))

		must(t, client.BeginTransaction())
		must(t, client.ProduceSync(ctx, kgo.StringRecord("in time")).FirstErr())
		must(t, client.EndTransaction(ctx, kgo.TryCommit))
	})
}

func TestAJavaProducerWhoseCommitOvertakesItsRecordGoesOn(t *testing.T) {
	if onKafka() {
		t.Skip("Apache Kafka 4.4 ends this producer with INVALID_TXN_STATE")
	}
	t.Parallel()
	node := newTarget(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	classPath, err := reference.ClassPath(ctx)
	if err == nil {
		classPath, err = compileJava(classPath, "java/EarlyCommit.java")
	}
	script, scriptErr := reference.Script()
	if err := errors.Join(err, scriptErr); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(ctx, script, "java", "-cp", classPath, "EarlyCommit", node.Addr(), "early").CombinedOutput()
	if err != nil || !strings.Contains(string(out), "committed at offset 0") {
		t.Errorf("want the transaction to commit with its record, got the error %v after:\n%s", err, tail(string(out), 20))
	}
}
