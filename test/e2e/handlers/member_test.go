package handlers

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/consumer"
)

// journalVariable names the file to which all members append what they do. If it is set, the test binary is a member.
const journalVariable = "STELE_TEST_MEMBER_JOURNAL"

func TestMain(m *testing.M) {
	journal := os.Getenv(journalVariable)
	if journal == "" {
		os.Exit(m.Run())
	}
	if err := runMember(journal, os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

// runMember processes the topic that is named like its group, until SIGTERM. Each property has the form name=value.
func runMember(journalPath string, properties []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	journal, err := os.OpenFile(journalPath, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer journal.Close()
	o := consumer.Options{
		Reset: consumer.ResetEarliest, AutoCommitInterval: 500 * time.Millisecond,
		SessionTimeout: sessionTimeout, HeartbeatInterval: 200 * time.Millisecond,
	}
	for _, property := range properties {
		name, value, _ := strings.Cut(property, "=")
		if err := o.Set(name, value); err != nil {
			return err
		}
	}
	note := func(what string, partition int32, offset int64) {
		if _, err := fmt.Fprintln(journal, o.ClientID, what, partition, offset); err != nil {
			log.Fatal(err)
		}
	}
	o.Topics = []string{o.GroupID}
	o.OnLost = func(context.Context, []consumer.TopicPartition) { note("lost", 0, 0) }
	o.OnReset = func(e consumer.ResetEvent) {
		to, _ := e.To.Get()
		note("moved", e.Partition, to.Offset)
	}
	c, err := consumer.New(o)
	if err != nil {
		return err
	}
	note("started", 0, 0)
	err = c.Process(ctx, func(ctx context.Context, r *consumer.Record) error {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(rand.N(20 * time.Millisecond)):
		}
		if rand.N(100) == 0 {
			return errors.New("a temporary failure")
		}
		note("handled", r.Partition, r.Offset)
		return nil
	}, consumer.ProcessOptions{
		OnFailure: func(context.Context, *consumer.HandlerError) consumer.Decision { return consumer.Retry },
	})
	return errors.Join(err, c.Close(context.Background()))
}
