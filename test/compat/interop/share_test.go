//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness/reference"
)

// The share consumers of Java, librdkafka and franz-go receive every record of a topic that also has transaction
// markers, and complete its delivery. ShareGroupCommand describes, resets and deletes the groups.
func TestShareConsumers(t *testing.T) {
	t.Parallel()
	n := newTarget(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	const count = 30
	for name, consume := range map[string]func(name string) (string, error){
		"share-java": func(name string) (string, error) {
			return reference.Run(ctx, "java", "-cp", must(reference.ClassPath(ctx)),
				reference.ToolClass("ConsoleShareConsumer"), "--bootstrap-server", n.Addr(), "--topic", name,
				"--group", name, "--max-messages", fmt.Sprint(count))
		},
		"share-librdkafka": func(name string) (string, error) {
			out, err := exec.CommandContext(ctx, must(pythonEnv())+"/bin/python", "-B", "python/share.py", n.Addr(), name,
				fmt.Sprint(count)).CombinedOutput()
			return string(out), err
		},
		"share-franz": func(name string) (out string, err error) {
			cl := must(kgo.NewClient(kgo.SeedBrokers(n.Addr()), kgo.ShareGroup(name), kgo.ConsumeTopics(name)))
			defer cl.Close()
			for strings.Count(out, "\n") < count && err == nil {
				fetches := cl.PollFetches(ctx)
				for _, r := range fetches.Records() {
					r.Ack(kgo.AckAccept)
					out += string(r.Value) + "\n"
				}
				if err = fetches.Err(); err == nil {
					err = cl.FlushAcks(ctx)
				}
			}
			return out, err
		},
	} {
		want := fillQueue(ctx, t, n, name, count)
		out, err := consume(name)
		if got := slices.Sorted(slices.Values(regexp.MustCompile(`job-\d+`).FindAllString(out, -1))); err != nil ||
			!slices.Equal(got, want) {
			t.Errorf("%s: %v\n%s", name, err, out)
		}
	}
	tools := newToolbox(t)
	for _, step := range [][2]string{
		{"--list", `(?s)(share-.*){3}`},
		{"--describe --group share-java --state", `share-java .* Empty`},
		{"--describe --group share-java --offsets", `share-java +share-java +0 +3[23] +[01]\s`},
		{"--describe --group share-librdkafka --offsets", `share-librdkafka +0 +3[23] +[01]\s`},
		{"--reset-offsets --group share-franz --topic share-franz --to-earliest --execute", `share-franz +0 +0`},
		{"--describe --group share-franz --offsets", `share-franz +0 +0 +33`},
		{"--delete-offsets --group share-franz --topic share-franz", `Successful`},
		{"--delete --group share-java", `successful`},
	} {
		out, err := tools.run("ShareGroupCommand", strings.Fields("--bootstrap-server "+n.Addr()+" "+step[0])...)
		if err != nil || !regexp.MustCompile(step[1]).MatchString(out) {
			t.Errorf("%s: %v, want %s in\n%s", step[0], err, step[1], out)
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// fillQueue creates a topic with three transactions, and a share group of the same name at its start.
func fillQueue(ctx context.Context, t *testing.T, n target, name string, count int) (values []string) {
	makeTopic(t, n, name, 1)
	cl := must(kgo.NewClient(kgo.SeedBrokers(n.Addr()), kgo.TransactionalID(name), kgo.DefaultProduceTopic(name)))
	defer cl.Close()
	for range 3 {
		err := cl.BeginTransaction()
		for range count / 3 {
			values = append(values, fmt.Sprintf("job-%02d", len(values)))
			cl.Produce(ctx, kgo.StringRecord(values[len(values)-1]), nil)
		}
		if err = errors.Join(err, cl.Flush(ctx), cl.EndTransaction(ctx, kgo.TryCommit)); err != nil {
			t.Fatal(err)
		}
	}
	offsets := kadm.Offsets{}
	offsets.AddOffset(name, 0, 0, -1)
	if results, err := kadm.NewClient(cl).AlterShareGroupOffsets(ctx, name, offsets); err != nil || results[name][0] != nil {
		t.Fatal(results, err)
	}
	return values
}
