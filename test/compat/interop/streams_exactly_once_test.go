//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestStreamsExactlyOnce runs apps/streams/StreamsApp.java with exactly_once_v2 while killing the applications and the
// broker. A read_committed consumer must see each output line once and the correct word counts.
func TestStreamsExactlyOnce(t *testing.T) {
	cp, err := appClasses("streams")
	if err != nil {
		t.Fatal(err)
	}
	target := newTarget(t)
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	for topic, partitions := range map[string]int32{"lines": 2, "loud": 2, "counts": 2} {
		if err := createTopic(ctx, target.Addr(), topic, partitions, nil); err != nil {
			t.Fatal(err)
		}
	}
	step := func(name string, err error) {
		t.Helper()
		results.add("kafka-streams-exactly-once", name, err == nil)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
	}
	states := 0
	start := func(name, to string) *app {
		states++
		a := startApp(t, fmt.Sprint(name, "-", states), "streams", cp, "StreamsApp", target.Addr(), name, "lines", to,
			filepath.Join(t.TempDir(), fmt.Sprint(states)), "exactly_once_v2")
		step("start-"+name, a.awaitOutput(ctx, "RUNNING"))
		return a
	}
	words, loud, written := map[string]int{}, map[string]int{}, 0
	write := func(lines int) {
		t.Helper()
		var records []record
		for range lines {
			text := fmt.Sprintf("line%d word%d word%d", written, written%7, written%30)
			written++
			for w := range strings.FieldsSeq(text) {
				words[w]++
			}
			loud[strings.ToUpper(text)]++
			records = append(records, record{Partition: int32(written % 2), Key: []byte(text), Value: []byte(text)})
		}
		if err := (franz{target.Addr()}).produce(ctx,
			batch{topic: "lines", codec: "none", records: records}); err != nil {
			t.Fatal(err)
		}
	}
	awaitCounts := func() error {
		short, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		return eventually(short, func() error {
			shouted, err := (franz{target.Addr()}).consume(short, query{topic: "loud", committed: true})
			if err != nil {
				return err
			}
			counted, err := (franz{target.Addr()}).consume(short, query{topic: "counts", committed: true})
			if err != nil {
				return err
			}
			got, last := map[string]int{}, map[string]int{}
			for _, r := range shouted {
				got[string(r.Value)]++
			}
			for _, r := range counted {
				var n int
				_, _ = fmt.Sscan(string(r.Value), &n)
				last[string(r.Key)] = n
			}
			for line, n := range loud {
				if got[line] != n {
					return mismatch(fmt.Sprintf("%q came out %d times instead of %d", line, got[line], n))
				}
			}
			for word, n := range words {
				if last[word] != n {
					return mismatch(fmt.Sprintf("%s was counted %d times instead of %d", word, last[word], n))
				}
			}
			return nil
		})
	}
	write(500)
	shout, count := start("shout", "loud"), start("count", "counts")
	step("whole", awaitCounts())

	write(300)
	_, _ = shout.cmd.Process.Kill(), count.cmd.Process.Kill() // while they are processing
	<-shout.done
	<-count.done
	write(200)
	shout, count = start("shout", "loud"), start("count", "counts")
	step("after-a-kill", awaitCounts())

	write(300)
	target.Kill()
	if err := target.Start(ctx); err != nil {
		t.Fatal(err)
	}
	write(200)
	step("after-the-broker-was-killed", awaitCounts())
	step("stop", errors.Join(shout.stop(), count.stop()))
}
