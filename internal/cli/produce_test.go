package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"

	"github.com/stelelog/stele/internal/admin/linewriter"
	"github.com/stelelog/stele/test/harness"
)

func TestJSONFormatCopiesRecordsAndTextFormatWarns(t *testing.T) {
	t.Parallel()
	fresh(t, "t-lossless")
	ok(t, "", "topic", "create", "t-lossless", "-p", "3", "-c", "retention.ms=-1")
	const start = `{"topic":"t-lossless","partition":2,`
	records := start + `"offset":0,"leaderEpoch":0,"timestamp":1000,"key":"","valueBase64":"CgL/Cg==",` +
		`"headers":[{"key":"a","value":null},{"keyBase64":"/w==","valueBase64":"/w=="},{"key":"a","value":""}]}` + "\n" +
		start + `"offset":1,"leaderEpoch":0,"timestamp":0,"keyBase64":"/w==","value":null}` + "\n" +
		start + `"offset":2,"leaderEpoch":0,"timestamp":-1,"key":null,"value":""}` + "\n" +
		// The line is longer than --max-line-bytes, and its record is not.
		start + `"offset":3,"leaderEpoch":0,"timestamp":5,"key":null,"value":"` + strings.Repeat(`\u0000`, 200_000) + "\"}\n"
	ok(t, records, "produce", "t-lossless", "--format", "json", "--keep-partition")
	if r := run(t, "", "consume", "t-lossless", "-e", "--format", "json"); r.out != records || r.err != "" {
		t.Errorf("got\n%.800s\n%s\nwant\n%.800s", r.out, r.err, records)
	}
	args := []string{"consume", "t-lossless", "-e"}
	check(t, run(t, "", args...), 0, args, "warning: t-lossless-2 at offset 0 has a binary value", "--format json")

	const elsewhere = `{"partition":7,"key":"k","value":"v"}`
	args = []string{"produce", "t-lossless", "--format", "json"}
	ok(t, elsewhere, args...)
	check(t, run(t, elsewhere, append(args, "--keep-partition")...), 1, args, "omit --keep-partition", "nothing was written")
	check(t, run(t, records+elsewhere, append(args, "--keep-partition")...), 1, args, "line 5 names a partition")
}

func TestSchemasFromASecuredRegistry(t *testing.T) {
	t.Parallel()
	fresh(t, "t-schemas")
	fake := srfake.New(srfake.WithAuth("Basic YW5uOnNlY3JldA=="))
	defer fake.Close()
	fake.SeedSchema("t-schemas-key", 1, 1, sr.Schema{Schema: `{"type":"bytes","logicalType":"decimal","precision":4,"scale":2}`})
	fake.SeedSchema("prices", 1, 2, sr.Schema{
		Type:   sr.TypeProtobuf,
		Schema: `syntax = "proto3"; import "google/type/money.proto"; message M { google.type.Money price = 1; }`,
	})
	server := httptest.NewTLSServer(fake.Handler())
	defer server.Close()
	ca, file := filepath.Join(t.TempDir(), "ca.pem"), filepath.Join(t.TempDir(), "client.properties")
	for path, content := range map[string][]byte{
		ca: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
		file: []byte("schema.registry.url=" + server.URL + "\nbasic.auth.user.info=ann:secret\n" +
			"schema.registry.ssl.truststore.type=PEM\nschema.registry.ssl.truststore.location=" + ca),
	} {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	stele := func(stdin string, args ...string) result {
		return run(t, stdin, append(args, "t-schemas", "--command-config", file)...)
	}

	const first = `12.34|{"price":{"currency_code":"","units":"5","nanos":0}}` + "\n"
	const edited = `12.34|{"price":{"currency_code":"","units":"6","nanos":0}}` + "\n"
	args := []string{"produce", "-k", "|", "--key-schema", "latest", "--value-schema", "subject:prices@1"}
	check(t, stele(first+`1|{"price":{"units":true}}`, args...), 1, args, "line 2: value:", "field .price.units",
		"; written: line 1;")
	line := stele("", "consume", "-e", "--format", "json").out
	args = []string{"produce", "--format", "json"}
	check(t, stele(strings.Replace(line, `"5"`, `"6"`, 1), args...), 0, args, "1 record written")
	if r := stele("", "consume", "-e", "--format", "%k|%v"); r.out != first+edited || r.err != "" {
		t.Errorf("got %+v, want %q", r, first+edited)
	}

	// The credentials are not sent to another URL.
	r := stele("", "consume", "-e", "--format", "%v", "--schema-registry", fake.URL())
	harness.Contains(t, r.err, "at offset 0 is printed as bytes", "denied access", "basic.auth.user.info")
	if raw := stele("", "consume", "-e", "--raw").out; r.out != raw || !strings.HasPrefix(raw, "\x00") {
		t.Errorf("without access got %q, and with --raw %q; want the same bytes", r.out, raw)
	}
}

// readerFunc lets a test act at the moment at which a command asks for more input.
type readerFunc func() error

func (f readerFunc) Read([]byte) (int, error) { return 0, f() }

func TestInterruptedProduceAccountsForEachLine(t *testing.T) {
	t.Parallel()
	for want, brokerStops := range map[string]bool{
		"interrupted; written: lines 1-3; not written: everything from line 4 on":                                  false,
		"interrupted; written: line 1; unknown whether written: lines 2-3; not written: everything from line 4 on": true,
	} {
		n, err := startFor(t.Context(), t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.Stop)
		ctx, interrupt := context.WithCancel(t.Context())
		out := &watched{want: "offset 0", seen: make(chan struct{})}
		afterFirstLine := readerFunc(func() error {
			<-out.seen
			if brokerStops {
				n.Stop()
			}
			return io.EOF
		})
		// Like a terminal, this input stays open after the interrupt.
		atEnd := readerFunc(func() error {
			interrupt()
			<-t.Context().Done()
			return io.EOF
		})
		in := io.MultiReader(strings.NewReader("1\n"), afterFirstLine, strings.NewReader("2\n3\nincomplete"), atEnd)
		var errs bytes.Buffer
		status := execute(ctx, []string{"produce", "t", "-v", "-b", n.Addr("PLAINTEXT").String()}, in, out, &errs)
		if status != 1 || !strings.Contains(errs.String(), want) {
			t.Errorf("got status %d and %q, want 1 and %q", status, &errs, want)
		}
	}
}

func TestTheLinesReportedAsWrittenAreThoseInTheTopic(t *testing.T) {
	t.Parallel()
	fresh(t, "t-rejected")
	ok(t, "", "topic", "create", "t-rejected", "-p", "4", "-c", "max.message.bytes=50000")
	values := strings.Fields(lines(2000))
	values[1000] = strings.Repeat("x", 60_000)
	var input strings.Builder
	for _, value := range values {
		input.WriteString(value + ":" + value + "\n")
	}
	r := run(t, input.String(), "produce", "t-rejected", "-k", ":", "-o", "json")
	var report linewriter.Report
	if err := json.Unmarshal([]byte(r.out), &report); err != nil || r.status != 1 || len(report.Unknown) > 0 {
		t.Fatalf("got %+v, %v; want a failure without unknown lines", r, err)
	}
	harness.Contains(t, r.err, "line 1001 (120000 bytes", "--topic t-rejected max.message.bytes")
	stored := "\n" + ok(t, "", "consume", "t-rejected", "-e")
	for _, written := range report.Written {
		for _, value := range values[written.First-1 : written.Last] {
			harness.Contains(t, stored, "\n"+value+"\n")
		}
	}
	if count := len(strings.Fields(stored)); int64(count) != report.Written.Count() {
		t.Errorf("the topic has %d records, want the %d that were reported", count, report.Written.Count())
	}
}
