package schemas

import (
	"fmt"
	"slices"
)

// avroComparison applies the rules of "Schema Resolution" in Avro's specification. Logical types make no difference. The rules have
// the names that Apache Avro's Java library gives them.
type avroComparison struct {
	*comparison
	// records has the result for each pair of a reader's and a writer's record. A pair that is still being compared has no
	// problems, which ends the recursion of a type that contains itself.
	records map[[2]*avroType][]Problem
}

func newAvroComparison(c *comparison) avroComparison {
	return avroComparison{c, map[[2]*avroType][]Problem{}}
}

// avroPromotions has, for a reader's type, the other types that it can read.
var avroPromotions = map[string][]string{
	"long": {"int"}, "float": {"int", "long"}, "double": {"int", "long", "float"}, "bytes": {"string"}, "string": {"bytes"},
}

// compare returns why reader cannot read all values of writer. field is where both types are.
func (c avroComparison) compare(reader, writer *avroType, field string) (problems []Problem) {
	defer c.descend()()
	switch {
	case !c.spend(1):
		return nil
	case writer.kind == "union":
		for _, branch := range writer.branches {
			problems = join(problems, c.compare(reader, branch, field))
		}
		return problems
	case reader.kind == "union":
		return c.compareWithUnion(reader, writer, field)
	case !readsKind(reader, writer):
		return c.problem(field, "TYPE_MISMATCH", "keep the type, and add a field with a new name and a default for the new type",
			"%s has the type %s, which cannot read the type %s of %s", c.reader, reader, writer, c.writer)
	case !readsName(reader, writer):
		remedy := c.either(fmt.Sprintf(`keep the name, or add "aliases": [%q]`, writer), "keep the name")
		return c.problem(field, "NAME_MISMATCH", remedy, "the %s is named %s in %s, and %s in %s",
			reader.kind, reader, c.reader, writer, c.writer)
	case reader.element != nil:
		return c.compare(reader.element, writer.element, field)
	case reader.size != writer.size:
		return c.problem(field, "FIXED_SIZE_MISMATCH", "keep the size, and add a new field for the other size",
			"%s has %d bytes in %s, and %d in %s", reader, reader.size, c.reader, writer.size, c.writer)
	case reader.kind == "enum":
		return c.compareEnums(reader, writer, field)
	case reader.kind == "record":
		return c.compareRecords(reader, writer)
	}
	return nil
}

func readsKind(reader, writer *avroType) bool {
	return reader.kind == writer.kind || slices.Contains(avroPromotions[reader.kind], writer.kind)
}

// readsName ignores the namespaces, except in an alias.
func readsName(reader, writer *avroType) bool {
	return reader.name == writer.name || (len(reader.aliases) > 0 && reader.aliases[writer.fullName()])
}

func (c avroComparison) compareWithUnion(union, writer *avroType, field string) []Problem {
	var ofClosest []Problem
	for _, branch := range union.branches {
		if !c.spend(1) || !readsKind(branch, writer) || !readsName(branch, writer) {
			continue
		}
		if ofClosest = c.compare(branch, writer, field); len(ofClosest) == 0 {
			return nil
		}
	}
	// For ["null", "Address"], what has changed inside Address says more than that no branch fits.
	if ofClosest != nil {
		return ofClosest
	}
	return c.problem(field, "MISSING_UNION_BRANCH", c.either("keep that type in the union", "put the new type in a new field"),
		"%s allows the type %s, which the union of %s lacks", c.writer, writer, c.reader)
}

func (c avroComparison) compareEnums(reader, writer *avroType, field string) []Problem {
	c.spend(len(writer.symbols) + len(reader.source))
	if _, hasDefault := reader.source.get("default").(string); hasDefault {
		return nil
	}
	at := slices.IndexFunc(writer.symbols, func(symbol string) bool { return !reader.hasSymbol(symbol) })
	if at < 0 {
		return nil
	}
	remedy := c.either(`keep the symbol, or give the enum a "default"`,
		`first register a version in which the enum has a "default", and then add the symbol`)
	return c.problem(field, "MISSING_ENUM_SYMBOLS", remedy, "%s has the symbol %s, which the enum %s of %s lacks",
		c.writer, shorten(writer.symbols[at]), reader, c.reader)
}

func (c avroComparison) compareRecords(reader, writer *avroType) (problems []Problem) {
	pair := [2]*avroType{reader, writer}
	if known, isKnown := c.records[pair]; isKnown {
		return known
	}
	c.spend(stepsPerRemembered)
	c.records[pair] = nil
	for _, field := range reader.fields {
		if c.spend(1 + len(field.aliases)) {
			problems = join(problems, c.compareField(field, writer, reader.name+"."+field.name))
		}
	}
	c.records[pair] = problems
	return problems
}

// compareField returns why a reader's field gets no value from the writer's record.
func (c avroComparison) compareField(field *avroField, writer *avroType, path string) []Problem {
	written := writer.byName[field.name]
	for _, alias := range field.aliases {
		other := writer.byName[alias]
		if written != nil && other != nil && other != written {
			return c.problem(path, "AMBIGUOUS_ALIAS", "remove the alias, or one of the two fields",
				"in %s it stands for both %s and %s of %s", c.reader, written.name, other.name, c.writer)
		}
		if other != nil {
			written = other
		}
	}
	if written != nil {
		return c.compare(field.typ, written.typ, path)
	}
	if field.hasDefault {
		return nil
	}
	remedy := c.either(`give the field a "default", or, if you have renamed it, list its old name in "aliases"`,
		`keep the field, or first register a version in which the field has a "default"`)
	return c.problem(path, "READER_FIELD_MISSING_DEFAULT_VALUE", remedy,
		"%s has this field without a default, and %s lacks the field", c.reader, c.writer)
}
