// Package schemas parses Avro, Protobuf and JSON Schema for the schema registry, tells whether two schemas are the same, and whether
// data that was written with one can be read with another. The verdicts are meant to be those of Confluent's registry.
//
// Start reading at Parse and Check. A schema is hostile input: the constants below bound the time and the memory that it costs.
package schemas

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/stelelog/stele/internal/admin/payload"
)

// Type is the format of a schema, as the registry's API names it.
type Type string

// The formats.
const (
	Avro     Type = "AVRO"
	Protobuf Type = "PROTOBUF"
	JSON     Type = "JSON"
)

const (
	// MaxBytes limits the text of one schema, and MaxTotalBytes that text together with all references.
	MaxBytes, MaxTotalBytes = 512 << 10, 1 << 20
	// maxDepth limits the nesting of brackets in a text.
	maxDepth = 200
	// maxSteps limits one comparison, and the validation of one schema's defaults. A step takes less than a microsecond.
	maxSteps = 2_000_000
	// maxRecursion limits how many pairs of types a comparison may be inside at once.
	maxRecursion = 2000
	// MaxProblems limits the result of Check.
	MaxProblems = 10
)

// Source is the text of a referenced schema, with the name under which other schemas refer to it.
type Source struct{ Name, Text string }

// Form is a schema as this package prints it, so that white space and comments make no difference.
type Form struct {
	// Text is what a registry stores.
	Text string
	// Identity is equal for schemas that a lookup must treat as the same. It may change between releases.
	Identity [sha256.Size]byte
}

func formOf(text string) Form { return Form{text, sha256.Sum256([]byte(text))} }

// Schema is a parsed schema. It is immutable.
type Schema struct {
	Type Type
	// Printed keeps the author's order. Normalized also sorts whatever has no meaningful order.
	Printed, Normalized Form
	// Flaw, unless it is nil, is a reason not to register the schema, such as an invalid default. Other registries have accepted
	// such schemas, so they can still be looked up and compared.
	Flaw error
	// WasSerialized is set if the text was a FileDescriptorProto, which most clients cannot parse.
	WasSerialized bool

	avro     *avroType
	protobuf protoreflect.FileDescriptor
	json     *payload.JSONSchema
}

// Parse parses a schema. references has the schemas to which it refers, even indirectly, each after its own references. The text of
// a Protobuf schema may also be a FileDescriptorProto in base64.
func Parse(ctx context.Context, format Type, text string, references []Source) (s *Schema, err error) {
	total := len(text)
	for _, reference := range references {
		total += len(reference.Text)
	}
	switch {
	case text == "":
		return nil, errors.New("the schema is empty")
	case len(text) > MaxBytes:
		return nil, fmt.Errorf("the schema has more than %d bytes; split it with references", MaxBytes)
	case total > MaxTotalBytes:
		return nil, fmt.Errorf("the schema and its references have more than %d bytes", MaxTotalBytes)
	}
	// A panic of a library would otherwise stop the broker.
	defer func() {
		if cause := recover(); cause != nil {
			s, err = nil, fmt.Errorf("internal error: %v", cause)
		}
	}()
	switch format {
	case Avro:
		return parseAvro(text, references)
	case Protobuf:
		return parseProtobuf(ctx, text, references)
	case JSON:
		return parseJSONSchema(text, references)
	}
	return nil, fmt.Errorf("the type %.40q is none of AVRO, PROTOBUF and JSON", format)
}

func findSource(references []Source, name string) (text string, err error) {
	at := slices.IndexFunc(references, func(s Source) bool { return s.Name == name })
	if at < 0 {
		return "", fmt.Errorf("no reference is named %.200s; register that schema first, and list it in references", name)
	}
	return references[at].Text, nil
}

// Direction says which of two schemas must read the data of the other.
type Direction bool

const (
	// Backward means that consumers with the new schema can read the records of the old schema.
	Backward Direction = false
	// Forward means that consumers with the old schema can read the records of the new schema.
	Forward Direction = true
)

// Problem is one reason why two schemas are incompatible.
type Problem struct {
	// Field is where the schemas differ, such as Order.price.
	Field string
	// Rule is the name of the broken rule, such as TYPE_MISMATCH.
	Rule string
	// Cause and Remedy are clauses without a final period.
	Cause, Remedy string
}

func (p Problem) String() string {
	return fmt.Sprintf("%s: %s (%s); %s", p.Field, p.Cause, p.Rule, p.Remedy)
}

// Check returns up to MaxProblems reasons why proposed is not compatible with old in a direction. oldName names old in the result,
// as "version 3" does.
func Check(proposed, old *Schema, oldName string, direction Direction) []Problem {
	c := &comparison{direction: direction, reader: "the new schema", writer: oldName}
	reader, writer := proposed, old
	if direction == Forward {
		reader, writer = old, proposed
		c.reader, c.writer = c.writer, c.reader
	}
	var problems []Problem
	switch {
	case proposed.Type != old.Type:
		cause := fmt.Sprintf("the new schema is %s, and %s is %s", proposed.Type, oldName, old.Type)
		return []Problem{{wholeSchema, "SCHEMA_TYPE_CHANGED", cause, "use a new topic for the new format"}}
	case reader.Type == Avro:
		problems = newAvroComparison(c).compare(reader.avro, writer.avro, wholeSchema)
	case reader.Type == Protobuf:
		problems = compareProtobuf(c, reader.protobuf, writer.protobuf)
	default:
		problems = newJSONComparison(c).compare(reader.json, writer.json, "")
	}
	if c.isExhausted() {
		return []Problem{{
			wholeSchema, "TOO_COMPLEX", "comparing it with " + oldName + " takes too long",
			"use fewer alternatives, or set the subject's compatibility level to NONE",
		}}
	}
	return problems
}

const wholeSchema = "the whole schema"

// budget counts work that a small schema can multiply.
type budget struct{ steps, depth int }

// spend counts steps, and reports whether the work may go on.
func (b *budget) spend(steps int) bool {
	b.steps += steps
	if b.depth > maxRecursion {
		b.steps = maxSteps + 1
	}
	return !b.isExhausted()
}

func (b *budget) isExhausted() bool { return b.steps > maxSteps }

// descend counts a level of recursion until the result is called.
func (b *budget) descend() (ascend func()) {
	b.depth++
	return func() { b.depth-- }
}

// comparison is what the three formats share while they compare a reader's schema with a writer's.
type comparison struct {
	budget
	direction      Direction
	reader, writer string // the names of the schemas, for messages
}

// The steps that count for work which also takes memory.
const stepsPerProblem, stepsPerRemembered = 10, 20

// problem returns one Problem.
func (c *comparison) problem(field, rule, remedy, cause string, args ...any) []Problem {
	c.spend(stepsPerProblem)
	return []Problem{{shorten(cmp.Or(field, wholeSchema)), rule, fmt.Sprintf(cause, args...), remedy}}
}

// either selects the remedy for the direction. Only the new schema can be changed, and that is the reader in one direction and
// the writer in the other.
func (c *comparison) either(ifBackward, ifForward string) string {
	if c.direction == Forward {
		return ifForward
	}
	return ifBackward
}

// shorten limits a name or a path from a schema to its end, which says most.
func shorten(text string) string {
	const limit = 200
	if len(text) <= limit {
		return text
	}
	return "..." + string([]rune(text[len(text)-limit:]))
}

// join returns the problems of both lists, without duplicates and within MaxProblems. It modifies neither list.
func join(problems, more []Problem) []Problem {
	for _, p := range more {
		if len(problems) < MaxProblems && !slices.Contains(problems, p) {
			problems = append(slices.Clip(problems), p)
		}
	}
	return problems
}
