package rules

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/telemetry/activity"
)

var update = flag.Bool("update", false, "rewrite the expected findings of the recorded incidents")

// An incident is a file that package test/recording has written.
type incident struct {
	Cluster *Snapshot
	Groups  []*GroupSnapshot
}

// eachIncident runs a subtest for each recorded incident. path is that of its files, without an extension.
func eachIncident(t *testing.T, test func(t *testing.T, path string, in *incident)) {
	t.Parallel()
	files, err := filepath.Glob("testdata/incidents/*.json.gz")
	if err != nil || len(files) < 20 {
		t.Fatalf("want at least 20 recorded incidents, got %d and the error %v", len(files), err)
	}
	for _, file := range files {
		path := strings.TrimSuffix(file, ".json.gz")
		t.Run(filepath.Base(path), func(t *testing.T) {
			compressed, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			content, err := gzip.NewReader(bytes.NewReader(compressed))
			if err != nil {
				t.Fatal(err)
			}
			var in incident
			if err := json.NewDecoder(content).Decode(&in); err != nil {
				t.Fatal(err)
			}
			test(t, path, &in)
		})
	}
}

// diagnosis returns all that doctor and group explain say about the incident.
func (in *incident) diagnosis() string {
	var text strings.Builder
	write := func(heading string, f Finding) {
		text.WriteString(heading + "\n")
		for _, line := range slices.Concat([]string{f.Summary}, f.Evidence, []string{f.Advice, f.Fix}) {
			if line != "" {
				text.WriteString("\t" + line + "\n")
			}
		}
	}
	report := in.Cluster.Diagnose()
	for _, f := range report.Findings {
		write(fmt.Sprintf("%s %s nodes=%v partitions=%v groups=%v cause=%s", f.Severity, f.ID, f.Nodes, f.Partitions, f.Groups, f.CausedBy), f)
	}
	write("notes", Finding{Evidence: Summaries(report.Notes)})
	for _, g := range in.Groups {
		x := g.Diagnose()
		write("group "+x.Group, Finding{Evidence: []string{x.Verdict, x.Summary}})
		for _, f := range slices.Concat(x.Problems, x.Observations, x.Notes, x.Remarks) {
			write(f.Check, f)
		}
	}
	return text.String()
}

// After a change of a rule, run this test with -update, and read the difference as an operator would.
func TestRecordedIncidentsKeepTheirDiagnosis(t *testing.T) {
	eachIncident(t, func(t *testing.T, path string, in *incident) {
		got := in.diagnosis()
		if *update {
			if err := os.WriteFile(path+".txt", []byte(got), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if want, err := os.ReadFile(path + ".txt"); err != nil || string(want) != got {
			t.Errorf("got\n%s\nbut %s.txt has\n%s", got, path, want)
		}
	})
}

func TestDiagnosingAndSavingLeaveASnapshotAsItWas(t *testing.T) {
	eachIncident(t, func(t *testing.T, _ string, in *incident) {
		before, errBefore := json.Marshal(in)
		want := in.diagnosis()
		after, errAfter := json.Marshal(in)
		var restored incident
		if err := errors.Join(errBefore, errAfter, json.Unmarshal(after, &restored)); err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(before, after) {
			t.Error("the rules have changed the snapshot; want them to only read it")
		}
		if got := restored.diagnosis(); got != want {
			t.Errorf("the saved snapshot gives\n%s\nwant\n%s", got, want)
		}
	})
}

// filler follows each character of a reworded message. No word of the message is left, but a quotation can be restored.
const filler = "·"

var messageFields = []string{
	"Message", "Cause", "Detail", "Reason", "Problem", "Advice", "Error", "PartitionError", "SecondWriter", "Shortfall",
	"NotReady", "UnreachableControllers",
}

// reword changes every message in v. A string that has a type of its own, such as events.Reason, is a code and no message.
func reword(v reflect.Value, isMessage bool) {
	switch v.Kind() {
	case reflect.String:
		if isMessage && v.Type() == reflect.TypeFor[string]() {
			v.SetString(strings.Join(strings.Split(v.String(), ""), filler))
		}
	case reflect.Pointer:
		reword(v.Elem(), isMessage)
	case reflect.Slice:
		for _, element := range v.Seq2() {
			reword(element, isMessage)
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			changed := reflect.New(value.Type()).Elem()
			changed.Set(value)
			reword(changed, key.String() == "advice" || key.String() == "acl") // details of events
			v.SetMapIndex(key, changed)
		}
	case reflect.Struct:
		for field, value := range v.Fields() {
			isErrorCode := v.Type() == reflect.TypeFor[activity.Failure]() && field.Name == "Error"
			if field.IsExported() {
				reword(value, slices.Contains(messageFields, field.Name) && !isErrorCode)
			}
		}
	}
}

func TestRewordingEveryMessageChangesNoDiagnosis(t *testing.T) {
	// The ID of this finding is a hash of the quota's description, so that each quota is acknowledged on its own.
	quotaID := regexp.MustCompile(ClientsThrottled + `-[0-9a-f]{8}`)
	eachIncident(t, func(t *testing.T, _ string, in *incident) {
		want := in.diagnosis()
		reword(reflect.ValueOf(in), false)
		got := strings.ReplaceAll(in.diagnosis(), filler, "")
		if quotaID.ReplaceAllString(got, ClientsThrottled) != quotaID.ReplaceAllString(want, ClientsThrottled) {
			t.Errorf("with other words in the messages, got\n%s\nwant\n%s", got, want)
		}
	})
}
