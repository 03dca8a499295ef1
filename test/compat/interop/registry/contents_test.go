//go:build interop

package registry

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/sr"

	"github.com/stelelog/stele/test/harness"
)

// fill writes each kind of record of the topic: versions in all formats, references, levels, and the four kinds of deletion.
// It returns the schemas that are live, by subject.
func fill(t *testing.T, client *sr.Client, prefix string) map[string]sr.SubjectSchema {
	ctx, live := t.Context(), map[string]sr.SubjectSchema{}
	register := func(subject string, schema sr.Schema) sr.SubjectSchema {
		schema.Schema = strings.ReplaceAll(schema.Schema, "Money", prefix+"Money")
		created, err := client.CreateSchema(ctx, prefix+subject, schema)
		must(t, err)
		created.Schema = schema
		return created
	}
	for _, format := range []struct {
		sr.SchemaType
		name, referenced, text string
	}{
		{sr.TypeAvro, prefix + "Money", `{"type":"record","name":"Money","fields":[]}`, `{"type":"record","name":"A","fields":[{"name":"m","type":"Money"}]}`},
		{sr.TypeProtobuf, "m.proto", `syntax = "proto3"; message Money {}`, `syntax = "proto3"; import "m.proto"; message A { Money m = 1; }`},
	} {
		referenced := register(format.String(), sr.Schema{Type: format.SchemaType, Schema: format.referenced})
		references := []sr.SchemaReference{{Name: format.name, Subject: referenced.Subject, Version: 1}}
		referring := register(format.String()+"-value", sr.Schema{Type: format.SchemaType, Schema: format.text, References: references})
		live[referenced.Subject], live[referring.Subject] = referenced, referring
	}
	// Karapace has no references for JSON Schema.
	live[prefix+"JSON"] = register("JSON", sr.Schema{Type: sr.TypeJSON, Schema: `{"type":"number","title":"Money"}`})
	for _, subject := range []string{"versions", "soft", "hard"} {
		for _, symbols := range []string{`"A"`, `"A","B"`, `"A","B","C"`} {
			register(subject, sr.Schema{Schema: `{"type":"enum","name":"Money_` + subject + `","symbols":[` + symbols + `]}`})
		}
	}
	must(t, client.DeleteSchema(ctx, prefix+"versions", 1, sr.SoftDelete))
	must(t, client.DeleteSchema(ctx, prefix+"versions", 2, sr.SoftDelete))
	must(t, client.DeleteSchema(ctx, prefix+"versions", 2, sr.HardDelete))
	for _, deletion := range []struct {
		subject string
		how     sr.DeleteHow
	}{{"soft", sr.SoftDelete}, {"hard", sr.SoftDelete}, {"hard", sr.HardDelete}} {
		_, err := client.DeleteSubject(ctx, prefix+deletion.subject, deletion.how)
		must(t, err)
	}
	must(t, client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatFull}, prefix+"versions")[0].Err)
	return live
}

// describe returns what a registry has, without the texts, which each registry prints in its own way.
func describe(ctx context.Context, client *sr.Client) (string, error) {
	var lines []string
	for name, ctx := range map[string]context.Context{"live": ctx, "all": sr.WithParams(ctx, sr.ShowDeleted)} {
		subjects, err := client.Subjects(ctx)
		if err != nil {
			return "", err
		}
		for _, subject := range subjects {
			versions, err := client.Schemas(ctx, subject)
			if err != nil {
				return "", err
			}
			level := client.Compatibility(sr.WithParams(ctx, sr.DefaultToGlobal), subject)[0].Level
			for _, v := range versions {
				lines = append(lines, fmt.Sprintln(name, subject, v.Version, v.ID, v.Type, v.References, level))
			}
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, ""), nil
}

func TestKarapaceAndTheBuiltInRegistryReadEachKindOfEachOthersRecords(t *testing.T) {
	s := newSite(t)
	builtIn, err := sr.NewClient(sr.URLs(s.builtInURL))
	must(t, err)
	karapace, err := sr.NewClient(sr.URLs(s.otherURL))
	must(t, err)
	expectSame := func(writer, reader *sr.Client, written map[string]sr.SubjectSchema) {
		t.Helper()
		want, err := describe(t.Context(), writer)
		must(t, err)
		harness.Eventually(t, timeout, time.Second, func() error {
			got, err := describe(t.Context(), reader)
			return harness.Expect(got == want, "the reader has (%v):\n%swant what the writer has:\n%s", err, got, want)
		})
		for subject, v := range written {
			if found, err := reader.LookupSchema(t.Context(), subject, v.Schema); err != nil || found.ID != v.ID {
				t.Errorf("a lookup in %s gives the ID %d and %v, want %d", subject, found.ID, err, v.ID)
			}
		}
	}
	s.startNode()
	written := fill(t, builtIn, "Stele")
	s.startKarapace()
	expectSame(builtIn, karapace, written)

	await(t, http.StatusOK, s.otherURL+"/subjects/elected/versions", `"int"`)
	expectSame(karapace, builtIn, fill(t, karapace, "Karapace"))
}
