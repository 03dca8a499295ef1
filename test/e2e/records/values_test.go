package records

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

func (s *site) file(name, text string) (path string) {
	path = filepath.Join(s.TempDir(), name)
	s.must(os.WriteFile(path, []byte(text), 0o644))
	return path
}

// expectOffsets checks which offsets each search of a topic finds.
func (s *site) expectOffsets(topic, flags string, searches map[string]string) {
	s.Helper()
	for search, want := range searches {
		if got := sortedWords(s.stele(0, "find "+topic+" --format %o "+flags+" "+search)); got != want {
			s.Errorf("%s %s: got the offsets %q, want %q", flags, search, got, want)
		}
	}
}

func TestDefaultValuesOfProtobufAreValues(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create jobs copy")
	s.write(newRecord("jobs", 0, "\x08\x01"), newRecord("jobs", 0, "\x08\x02\x10\x01\x18\x01"))
	const enum = "enum Status { PENDING = 0; DONE = 1; }"
	for _, text := range []string{
		`syntax = "proto3"; message Job { int32 id = 1; bool taken = 2; Status status = 3; optional int32 rank = 4; }`,
		`syntax = "proto2"; message Job { optional int32 id = 1; optional bool taken = 2; optional Status status = 3;
			oneof order { int32 rank = 4; } }`,
		`edition = "2023"; message Job { int32 id = 1; bool taken = 2; Status status = 3; oneof order { int32 rank = 4; } }`,
	} {
		schema := "--value-schema " + s.file("job.proto", text+enum)
		s.expectOffsets("jobs", schema, map[string]string{
			"--where .taken==false": "0", `--where .status!="PENDING"`: "1", "--text pending": "0", "--where .rank==null": "0 1",
		})
		s.stele(0, `redrive jobs --to copy --dry-run --where .status!="PENDING" `+schema, "Would send 1 record")
	}
}

func TestTextIsFoundHoweverJSONOrUnicodeSpellsIt(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create people")
	for _, value := range []string{
		`{"name":"Zo\u00eb"}`, `{"name":"ZOË"}`, "Zoe\u0308", `{"payload":"{\"name\":\"Zo\\u00eb\"}"}`, `{"name":"Zoe"}`,
		`{"url":"a\/b","mood":"\ud83d\ude00"}`,
	} {
		s.write(newRecord("people", 0, value))
	}
	s.write(newRecord("people", 0, "", "user", `"Zo\u00eb"`))
	s.expectOffsets("people", "", map[string]string{"--text Zoë": "0 1 2 3 6", "--text a/b": "5", "--text 😀": "5", "--text u00eb": "0 3 6"})
}

func TestKeysAndHeadersAreComparedByValue(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create longs objects")
	for _, key := range []string{"\x00\x00\x00\x00\x00\x00\x00\x2a", "\xff\xff\xff\xff\xff\xff\xff\xfe"} {
		r := newRecord("longs", 0, "", "attempt", key[4:])
		r.Key = []byte(key)
		s.write(r)
	}
	s.stele(1, "find longs --key 42", "Found 0", "the key is not text", "--key-type")
	s.expectOffsets("longs", "--key-type long", map[string]string{"--key 42": "0", "--key=-2": "1", "--key 7": ""})
	s.expectOffsets("longs", "", map[string]string{"--header attempt=42": "0", "--header attempt=-2": "1"})
	s.stele(0, "consume longs --stop-at-end --key-type long --format %k", "42\n-2\n")
	s.stele(1, "find longs --key 42 --key-type int", "expected 4 bytes, got 8")
	s.stele(2, "find longs --key 42 --key-type huge", "short, int, long")

	for _, key := range []string{`{"region": "eu", "id": 1}`, `"ann"`, "1.10"} {
		r := newRecord("objects", 0, "")
		r.Key = []byte(key)
		s.write(r)
	}
	s.expectOffsets("objects", "", map[string]string{`--key {"id":1,"region":"eu"}`: "0", "--key ann": "1", "--key 1.1": ""})
}

func TestAnAvroSchemaThatOnlyAWriterWouldRejectIsDecoded(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create rows")
	s.write(newRecord("rows", 0, "\x02a\x02\x01"))
	for _, fields := range []string{
		`{"name":"name","type":"string"},{"name":"unit-price","type":"bytes"}`,
		`{"name":"name","type":"string","default":null},{"name":"price","type":"bytes","order":"up","aliases":["name"]}`,
		`{"name":"name","type":"string"},{"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":1,"scale":5}}`,
	} {
		schema := s.file("row.avsc", `{"type":"record","name":"Value","namespace":"shop-db.public.rows","fields":[`+fields+`]}`)
		s.expectOffsets("rows", "--value-schema "+schema, map[string]string{`--where .name=="a"`: "0"})
	}
}

func TestTimesAndAvroUnionsAreComparedByValue(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create events")
	s.write(newRecord("events", 0, `{"at":"2026-01-31T10:00:00.5Z","v":{"long":7}}`),
		newRecord("events", 0, `{"at":"2026-01-31T10:30:00+01:00","v":{"string":"x"}}`))
	s.expectOffsets("events", "", map[string]string{
		`--where .at>"2026-01-31T10:00:00Z"`: "0", `--where .at=="2026-01-31T09:30:00.000Z"`: "1",
		"--where .v==7": "0", `--where .v!="x"`: "0", "--where .v.long==7": "0",
	})
	s.stele(0, "find events --where .createdAt==1", "Found 0", "No record has the field .createdAt")
}

func TestATimeInPlaceOfAnOffsetIsRejected(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create orders copy")
	s.fill("orders", 1, 3)
	s.stele(0, "consume orders --group billing --count 1")
	at := time.Date(2027, time.January, 3, 3, 15, 47, 0, time.UTC)
	for _, number := range []int64{at.Unix(), at.UnixMilli(), at.UnixMicro(), at.UnixNano()} {
		for _, command := range []string{
			"group reset-offsets billing --topic orders --yes --to", "find orders --from", "redrive orders --to copy --yes --until",
			"consume orders --group new --stop-at-end --from", "topic trim orders --yes --before",
		} {
			s.stele(1, fmt.Sprint(command, " ", number), "2027-01-03T03:15:47Z")
		}
	}
	s.stele(0, "consume orders --group billing --stop-at-end --format %o", "1\n2\n")
}

func TestDeadLettersOfOtherFrameworksReturnToTheirPartitions(t *testing.T) {
	s := start(t, 1)
	s.stele(0, "topic create orders dead --partitions 5")
	s.write(
		newRecord("dead", 0, "hand-written", "x-original-topic", "orders", "x-original-partition", "0000"),
		newRecord("dead", 0, "Spring Cloud Stream", "x-original-topic", "orders", "x-original-partition", "\x00\x00\x00\x01"),
		newRecord("dead", 0, "Quarkus", "dead-letter-topic", "orders", "dead-letter-partition", "2",
			"dead-letter-topic", "earlier", "dead-letter-partition", "0"),
		newRecord("dead", 0, "Quarkus after retries", "delayed-retry-topic", "orders_retry_100", "delayed-retry-partition", "0",
			"delayed-retry-topic", "orders", "delayed-retry-partition", "3"),
		newRecord("dead", 0, "Streams", "__streams.errors.topic", "orders", "__streams.errors.partition", "4", "__streams.errors.offset", "0"),
		newRecord("orders", 4, "Streams", "trace", "own"),
	)
	s.stele(0, "redrive dead --yes", "Sent 5 records from dead to orders")
	s.stele(0, "consume orders --stop-at-end --format %p:%o:%v", "0:0:hand", "1:0:Spring", "2:0:Quarkus\n", "3:0:Quarkus after")
	s.stele(0, "consume orders --stop-at-end --format %p:%o:%h", "4:1:trace=own\n")
}

func TestConsumeCommitsABatchOnlyIfItsCommandSucceeds(t *testing.T) {
	s := start(t, 1, "group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=1", "share.coordinator.state.topic.num.partitions=1")
	s.stele(0, "topic create orders")
	s.stele(0, "config set --group workers share.auto.offset.reset=earliest")
	s.write(newRecord("orders", 0, "a"), newRecord("orders", 0, "b"))
	for _, group := range []string{"--group loader", "--share-group workers"} {
		table := s.file("table", "")
		load := func(script string) (string, error) {
			arguments := append(strings.Fields("consume orders --count 2 "+group), "-b", s.nodes[0].Addr, "--exec", script)
			out, err := exec.CommandContext(s.Context(), harness.MustBinary(s), arguments...).CombinedOutput()
			return string(out), err
		}
		// The first command outlasts the interval of automatic commits. In the second, only the first of two programs fails.
		for _, script := range []string{"cat >/dev/null; sleep 1.5; echo rolled back; exit 3", "false | cat"} {
			if out, err := load(script); err == nil || !strings.Contains(out, "are not committed") {
				t.Errorf("%s with %q has printed %q (%v), want a failure", group, script, out, err)
			}
		}
		out, err := load("cat >>" + table)
		if rows, _ := os.ReadFile(table); err != nil || string(rows) != "a\nb\n" {
			t.Errorf("%s has loaded %q and printed %q (%v), want both records", group, rows, out, err)
		}
	}
	if left := s.stele(0, "consume orders --group loader --stop-at-end"); left != "" {
		t.Errorf("the group has got %q again, want the batch committed", left)
	}
}
