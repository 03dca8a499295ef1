// Record generates the Apache Kafka data directory for the takeover tests:
//
//	go run ./test/compat/golden/kafka/record -out test/compat/golden/testdata/kafka-4.4.0
//
// It needs a JDK and Maven (test/harness/reference). It starts Kafka, runs the workload, saves the client-visible state as
// state.json, shuts down cleanly, and packs the unmodified directory as data.tar.gz.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/stelelog/stele/test/compat/golden/kafka"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

func main() {
	out := flag.String("out", "", "output directory")
	flag.Parse()
	if *out == "" || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	if err := record(ctx, *out); err != nil {
		fmt.Fprintln(os.Stderr, "record:", err)
		os.Exit(1)
	}
}

func record(ctx context.Context, out string) error {
	temp, err := os.MkdirTemp("", "stele-golden-kafka-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp)
	node, err := reference.NewNode(ctx, temp, "SteleGoldenKafka440000", kafka.Settings...)
	if err != nil {
		return err
	}
	defer node.Kill()
	if err := node.Start(ctx); err != nil {
		return err
	}
	golden := kafka.Golden{}
	golden.Producer, err = kafka.Workload(ctx, node.Addr())
	if err != nil {
		return err
	}
	if err := cleaned(ctx, node); err != nil {
		return err
	}
	golden.State, err = kafka.Observe(ctx, node.Addr(), kafka.Classic, kafka.Static)
	if err != nil {
		return err
	}
	golden.Consumer, err = kafka.Commits(ctx, node.Addr(), kafka.Consumer)
	if err != nil {
		return err
	}
	if err := node.Stop(); err != nil {
		return err
	}
	if err := os.MkdirAll(out, 0o755); err != nil {
		return err
	}
	text, err := json.MarshalIndent(golden, "", " ")
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(out, "state.json"), append(text, '\n'), 0o644); err != nil {
		return err
	}
	return kafka.Pack(node.Data(), filepath.Join(out, "data.tar.gz"))
}

// cleaned waits until the compacted topic has been cleaned.
func cleaned(ctx context.Context, node *reference.Node) error {
	return harness.Poll(ctx, 100*time.Millisecond, func() error {
		text, err := os.ReadFile(filepath.Join(node.Data(), "cleaner-offset-checkpoint"))
		reached := err == nil && strings.Contains(string(text), "compacted 0 9")
		return harness.Expect(reached, "waiting for compaction of compacted-0")
	})
}
