//go:build interop

package registry

import (
	"fmt"
	"math/rand/v2"
	"os/exec"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin/schemas"
	"github.com/stelelog/stele/test/harness/reference"
)

// generator writes random Avro schemas. Two generators with one seed write the same schema, except where one of them deviates.
type generator struct {
	seed uint64
	// deviate decides about each choice whether it is made anew. It is nil for the original.
	deviate *rand.Rand
	defined []string
}

// pick returns a number below n that depends only on the seed and the place of the choice, so a deviation changes nothing else.
func (g *generator) pick(place string, n int) int {
	if g.deviate != nil && g.deviate.IntN(12) == 0 {
		return g.deviate.IntN(n)
	}
	hash := g.seed
	for _, c := range place {
		hash = hash*1_000_003 + uint64(c)
	}
	return rand.New(rand.NewPCG(g.seed, hash)).IntN(n)
}

func (g *generator) oneOf(place string, texts ...string) string {
	return texts[g.pick(place, len(texts))]
}

// schema returns a type, and a valid default for it or "".
func (g *generator) schema(place string, depth int) (text, defaultValue string) {
	primitives := [][2]string{
		{`"null"`, "null"}, {`"boolean"`, "true"}, {`"int"`, "1"}, {`"long"`, "1"}, {`"float"`, "1.5"}, {`"double"`, "1"},
		{`"bytes"`, `"a"`}, {`"string"`, `"a"`}, {`{"type":"int","logicalType":"date"}`, "1"},
		{`{"type":"bytes","logicalType":"decimal","precision":4,"scale":` + g.oneOf(place+"scale", "2", "3", "9") + `}`, `""`},
	}
	kind := g.pick(place+"kind", 12)
	if depth == 0 {
		kind = 11
	}
	switch {
	case kind < 3 || depth > 3:
		primitive := primitives[g.pick(place+"primitive", len(primitives))]
		return primitive[0], primitive[1]
	case kind == 3 && len(g.defined) > 0:
		return `"` + g.defined[g.pick(place+"reference", len(g.defined))] + `"`, ""
	case kind <= 4:
		element, _ := g.schema(place+"e", depth+1)
		return g.oneOf(place+"container", `{"type":"array","items":`, `{"type":"map","values":`) + element + "}", ""
	case kind <= 7:
		var branches []string
		for i := range 1 + g.pick(place+"branches", 3) {
			if branch, _ := g.schema(fmt.Sprint(place, "b", i), depth+1); branch[0] != '[' {
				branches = append(branches, branch)
			}
		}
		return "[" + strings.Join(branches, ",") + "]", ""
	case kind == 8:
		symbols := g.oneOf(place+"symbols", `"A"`, `"A","B"`, `"B","A","C"`)
		return g.named(place, "enum") + `"symbols":[` + symbols + "]" + g.oneOf(place+"fallback", "", `,"default":"A"`) + "}", `"A"`
	case kind == 9:
		return g.named(place, "fixed") + `"size":` + g.oneOf(place+"size", "1", "2") + "}", ""
	}
	start := g.named(place, "record")
	var fields []string
	for i := range g.pick(place+"fields", 5) {
		at := fmt.Sprint(place, "f", i)
		typ, value := g.schema(at, depth+1)
		name := fmt.Sprint(g.oneOf(at+"name", "a", "b"), i)
		field := fmt.Sprintf(`{"name":%q,"type":%s`, name, typ)
		if value != "" && g.pick(at+"default", 2) == 0 {
			field += `,"default":` + g.oneOf(at+"value", value, value, value, value, value, value, value, "null")
		}
		alias := g.oneOf(at+"alias", "", "", fmt.Sprintf(`,"aliases":["a%d"]`, i), fmt.Sprintf(`,"aliases":["b%d","a0"]`, i))
		// Java throws an exception instead of giving a verdict if a field has its own name as an alias. Stele ignores that alias.
		fields = append(fields, field+strings.ReplaceAll(alias, name, "unused")+"}")
	}
	return start + `"fields":[` + strings.Join(fields, ",") + "]}", ""
}

// named returns the start of a named type. Its short name is one of few, so that types of several namespaces share it.
func (g *generator) named(place, kind string) string {
	name, namespace := g.oneOf(place+"name", "A", "B"), "n"+g.oneOf(place+"space", "x", "y")+place
	g.defined = append(g.defined, namespace+"."+name)
	alias := g.oneOf(place+"aliases", "", `"aliases":["A"],`, `"aliases":["nx`+place+`.B"],`)
	return fmt.Sprintf(`{"type":%q,"name":%q,"namespace":%q,%s`, kind, name, namespace, alias)
}

func TestAvroVerdictsEqualThoseOfApacheAvro(t *testing.T) {
	classPath, err := reference.Programs(t.Context(), "avro/pom.xml", t.TempDir(), "avro/Judge.java")
	must(t, err)
	var pairs, verdicts []string
	counts := map[string]int{}
	for seed := uint64(0); counts["COMPATIBLE"]+counts["INCOMPATIBLE"] < 13_000; seed++ {
		writerText, _ := (&generator{seed: seed}).schema("r", 0)
		readerText, _ := (&generator{seed: seed, deviate: rand.New(rand.NewPCG(seed, 1))}).schema("r", 0)
		if readerText == writerText {
			continue
		}
		reader, readerErr := schemas.Parse(t.Context(), schemas.Avro, readerText, nil)
		writer, writerErr := schemas.Parse(t.Context(), schemas.Avro, writerText, nil)
		verdict := "COMPATIBLE"
		if readerErr != nil || writerErr != nil || reader.Flaw != nil || writer.Flaw != nil {
			verdict = "INVALID"
		} else if len(schemas.Check(reader, writer, "the writer", schemas.Backward)) > 0 {
			verdict = "INCOMPATIBLE"
		}
		// The clients get the printed text, so that must mean the same to Avro.
		if verdict != "INVALID" && seed%2 == 0 {
			readerText = reader.Printed.Text
		}
		counts[verdict]++
		pairs, verdicts = append(pairs, readerText+"\t"+writerText), append(verdicts, verdict)
	}
	judge := exec.CommandContext(t.Context(), "java", "-XX:TieredStopAtLevel=1", "-cp", classPath, "Judge")
	judge.Stdin = strings.NewReader(strings.Join(pairs, "\n"))
	out, err := judge.Output()
	must(t, err)
	wanted, differences := strings.Fields(string(out)), 0
	clear(counts)
	for i, got := range verdicts {
		counts[wanted[i]]++
		if got == wanted[i] || wanted[i] == "NONE" {
			continue
		}
		if differences++; differences <= 5 {
			t.Errorf("got %s, want %s for the reader and the writer\n%s", got, wanted[i], strings.ReplaceAll(pairs[i], "\t", "\n"))
		}
	}
	t.Logf("%d differences in %v", differences, counts)
	if counts["COMPATIBLE"]+counts["INCOMPATIBLE"] < 10_000 || min(counts["COMPATIBLE"], counts["INCOMPATIBLE"]) < 2000 {
		t.Error("want verdicts on 10,000 pairs, and at least 2,000 of each kind")
	}
}
