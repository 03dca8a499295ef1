package schemas

import (
	"cmp"
	"fmt"
	"math/big"
	"regexp"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/payload"
)

const typeNarrowed = "TYPE_NARROWED"

// stepsPerKeywords is the cost of looking up all keywords of two schemas.
const stepsPerKeywords = 10

// compareKeywords compares two schemas without their $ref, allOf, anyOf and oneOf. "format" is only an annotation.
func (c jsonComparison) compareKeywords(reader, writer *payload.JSONSchema, path string) []Problem {
	if reader.AcceptsNothing() {
		return c.tightened(path, "SCHEMA_REMOVED", "accepts no value here")
	}
	c.spend(stepsPerKeywords + len(listOf(reader, "type")) + len(listOf(writer, "type")) + len(valuesOf(writer)))
	written := typesOf(writer)
	problems := join(c.compareTypes(reader, written, path), c.compareValues(reader, writer, path))
	if slices.Contains(written, "integer") {
		written = append(written, "number") // for the keywords of numbers
	}
	for _, bound := range jsonBounds {
		if slices.Contains(written, bound.of) && !bound.isKept(reader, writer) {
			problems = join(problems, c.tightened(path, "BOUND_NARROWED", "has a stricter %s", bound.keyword))
		}
	}
	if slices.Contains(written, "number") && !keepsMultiples(reader, writer) {
		problems = join(problems, c.tightened(path, "MULTIPLE_OF_CHANGED", "has a stricter multipleOf"))
	}
	if pattern, isGiven := argumentOf[string](reader, "pattern"); isGiven && slices.Contains(written, "string") {
		if old, _ := argumentOf[string](writer, "pattern"); old != pattern {
			problems = join(problems, c.tightened(path, "PATTERN_CHANGED", "has a new or different pattern"))
		}
	}
	if slices.Contains(written, "object") {
		problems = join(problems, c.compareObjects(reader, writer, path))
	}
	if slices.Contains(written, "array") {
		problems = join(problems, c.compareArrays(reader, writer, path))
	}
	return join(problems, c.compareLogic(reader, writer, path))
}

// tightened returns the problem that the reader restricts a value more than the writer. how continues "the reader".
func (c jsonComparison) tightened(path, rule, how string, args ...any) []Problem {
	remedy := c.either("keep accepting the old values, and put the stricter rule on a new property", "keep the old restriction")
	return c.problem(path, rule, remedy, "%s %s, and so rejects values that %s accepts", c.reader, fmt.Sprintf(how, args...), c.writer)
}

func argumentOf[T any](s *payload.JSONSchema, keyword string) (T, bool) {
	argument, _ := s.Keyword(keyword)
	value, isOfType := argument.(T)
	return value, isOfType
}

// valuesOf returns the only values that const or enum allows, or nil.
func valuesOf(s *payload.JSONSchema) []any {
	if value, isGiven := s.Keyword("const"); isGiven {
		return []any{value}
	}
	return listOf(s, "enum")
}

// typesOf returns the types of the values that a writer is taken to write, without duplicates.
func typesOf(writer *payload.JSONSchema) (types []string) {
	declared := listOf(writer, "type")
	for _, name := range jsonTypes {
		if slices.Contains(declared, any(name)) {
			types = append(types, name)
		}
	}
	if declared != nil {
		return types
	}
	for _, value := range valuesOf(writer) {
		if name := payload.JSONTypeOf(value); !slices.Contains(types, name) {
			types = append(types, name)
		}
	}
	switch {
	case types != nil:
		return types
	case writer.Named("properties") != nil:
		return []string{"object"} // many authors omit the type, and add it later
	}
	return slices.Clone(jsonTypes)
}

func (c jsonComparison) compareTypes(reader *payload.JSONSchema, written []string, path string) []Problem {
	read := listOf(reader, "type")
	var lost []string
	for _, name := range written {
		isRead := read == nil || slices.Contains(read, any(name)) || (name == "integer" && slices.Contains(read, any("number")))
		if !isRead {
			lost = append(lost, name)
		}
	}
	if lost == nil {
		return nil
	}
	return c.problem(path, typeNarrowed, "keep the type, and use a new property for the new type",
		"%s allows the type %s, and %s does not", c.writer, strings.Join(lost, " or "), c.reader)
}

func (c jsonComparison) compareValues(reader, writer *payload.JSONSchema, path string) []Problem {
	if valuesOf(reader) == nil {
		return nil
	}
	if valuesOf(writer) == nil {
		return c.tightened(path, "ENUM_ADDED", "allows only listed values")
	}
	identify := func(value any) string {
		identity := payload.JSONIdentity(value)
		c.spend(1 + len(identity)/16)
		return identity
	}
	allowed := map[string]bool{}
	for _, value := range valuesOf(reader) {
		allowed[identify(value)] = true
	}
	for _, value := range valuesOf(writer) {
		if !allowed[identify(value)] {
			return c.problem(path, "ENUM_ARRAY_NARROWED", c.either("keep the value", "put the new value in a new property"),
				"%s allows the value %s, and %s does not", c.writer, shorten(fmt.Sprint(value)), c.reader)
		}
	}
	return nil
}

// jsonBound is a keyword that limits the values of one type.
type jsonBound struct {
	keyword, of string
	// sign is 1 for an upper limit, and -1 for a lower limit.
	sign int
	// exclusive is the keyword for a limit that the value must not reach.
	exclusive string
}

var jsonBounds = []jsonBound{
	{"maximum", "number", 1, "exclusiveMaximum"}, {"minimum", "number", -1, "exclusiveMinimum"},
	{"maxLength", "string", 1, ""}, {"minLength", "string", -1, ""},
	{"maxItems", "array", 1, ""}, {"minItems", "array", -1, ""},
	{"maxContains", "array", 1, ""}, {"minContains", "array", -1, ""},
	{"maxProperties", "object", 1, ""}, {"minProperties", "object", -1, ""},
}

// limitOf returns the limit in a schema, or nil.
func (b jsonBound) limitOf(s *payload.JSONSchema) (limit *big.Rat, isExclusive bool) {
	limit = s.Number(b.keyword)
	if b.exclusive == "" {
		isTrivial := limit != nil && b.sign < 0 && limit.Sign() == 0 // a count is never negative
		if isTrivial {
			return nil, false
		}
		return limit, false
	}
	if exclusive := s.Number(b.exclusive); exclusive != nil && (limit == nil || exclusive.Cmp(limit) != b.sign) {
		return exclusive, true
	}
	isExclusive, _ = argumentOf[bool](s, b.exclusive) // draft 4
	return limit, isExclusive
}

// isKept reports whether the writer's limit is at least as strict as the reader's.
func (b jsonBound) isKept(reader, writer *payload.JSONSchema) bool {
	wanted, wantsExclusive := b.limitOf(reader)
	if wanted == nil {
		return true
	}
	given, isExclusive := b.limitOf(writer)
	if given == nil {
		return false
	}
	order := wanted.Cmp(given)
	return order == b.sign || (order == 0 && (isExclusive || !wantsExclusive))
}

func keepsMultiples(reader, writer *payload.JSONSchema) bool {
	wanted, given := reader.Number("multipleOf"), writer.Number("multipleOf")
	if wanted == nil || wanted.Sign() == 0 {
		return true
	}
	return given != nil && new(big.Rat).Quo(given, wanted).IsInt()
}

// propertySchema returns the schema that applies to a property of an object, or nil if any value is allowed.
func (c jsonComparison) propertySchema(s *payload.JSONSchema, name string) *payload.JSONSchema {
	if declared := s.Named("properties")[name]; declared != nil {
		return declared
	}
	const maxPattern = 256 // the compiled form of a pattern can be a thousand times as large
	// The sorting alone could take minutes, if it were repeated for each of thousands of properties.
	if !c.spend(len(s.Named("patternProperties"))) {
		return nil
	}
	for _, pattern := range namesOf(s.Named("patternProperties"), nil) {
		compiled, isKnown := c.patterns[pattern]
		if !isKnown && len(pattern) <= maxPattern && c.spend(costOfPattern(pattern)) {
			compiled, _ = regexp.Compile(pattern)
			c.patterns[pattern] = compiled
		}
		if c.spend(1+costOfPattern(pattern)*len(name)/100) && compiled != nil && compiled.MatchString(name) {
			return s.Named("patternProperties")[pattern]
		}
	}
	return s.Single("additionalProperties")
}

// costOfPattern estimates the size of a compiled pattern, in which a count such as {1000} repeats its operand.
func costOfPattern(pattern string) int {
	if strings.Contains(pattern, "{") {
		return 1000 * len(pattern)
	}
	return 10 * len(pattern)
}

func (c jsonComparison) compareObjects(reader, writer *payload.JSONSchema, path string) (problems []Problem) {
	read, written := reader.Named("properties"), writer.Named("properties")
	for _, name := range namesOf(read, written) {
		if !c.spend(stepsPerKeywords) {
			return nil
		}
		at := path + "." + shorten(name)
		now, old := c.propertySchema(reader, name), c.propertySchema(writer, name)
		found := c.compare(now, old, at)
		switch {
		case len(found) > 0 && old == nil:
			remedy := c.either(`to add properties freely, start a subject with "additionalProperties": false; in this subject, `+
				`give the property the schema {}, or register once with the level NONE`, "keep the property")
			found = c.problem(at, "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", remedy, "%s does not list this property but allows "+
				"additional ones, so its records may have it with any value, which %s would reject", c.writer, c.reader)
		case len(found) > 0 && read[name] == nil && now.AcceptsNothing():
			found = c.problem(at, "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", c.either("keep the property", "use the level BACKWARD"),
				"%s has this property, and %s neither lists it nor allows additional properties", c.writer, c.reader)
		}
		problems = join(problems, found)
	}
	now, old := reader.Single("additionalProperties"), writer.Single("additionalProperties")
	if now.AcceptsNothing() && !old.AcceptsNothing() {
		problems = join(problems, c.tightened(path, "ADDITIONAL_PROPERTIES_REMOVED", "forbids additional properties"))
	} else {
		problems = join(problems, c.compare(now, old, path+".*"))
	}
	read, written = reader.Named("patternProperties"), writer.Named("patternProperties")
	for _, pattern := range namesOf(read, written) {
		c.spend(stepsPerKeywords)
		problems = join(problems, c.compare(cmp.Or(read[pattern], now), cmp.Or(written[pattern], old), path+"./"+shorten(pattern)+"/"))
	}
	for _, keyword := range []string{"dependencies", "dependentRequired", "dependentSchemas"} {
		for _, name := range namesOf(reader.Named(keyword), nil) {
			c.spend(stepsPerKeywords)
			problems = join(problems, c.compare(reader.Named(keyword)[name], writer.Named(keyword)[name], path))
		}
	}
	return join(problems, c.compareRequired(reader, writer, path))
}

func (c jsonComparison) compareRequired(reader, writer *payload.JSONSchema, path string) (problems []Problem) {
	c.spend(len(listOf(reader, "required")) + len(listOf(writer, "required")))
	isWritten := map[string]bool{}
	for _, item := range listOf(writer, "required") {
		name, _ := item.(string)
		isWritten[name] = true
	}
	for _, item := range listOf(reader, "required") {
		name, _ := item.(string)
		if _, hasDefault := reader.Named("properties")[name].Keyword("default"); !isWritten[name] && !hasDefault {
			remedy := c.either(`leave the property out of "required", or give it a "default"`, `keep the property in "required"`)
			problems = join(problems, c.problem(path+"."+shorten(name), "REQUIRED_ATTRIBUTE_ADDED", remedy,
				"%s requires this property, and %s does not", c.reader, c.writer))
		}
	}
	return problems
}

// itemsOf returns the schemas of an array's first items, and that of all further items.
func itemsOf(s *payload.JSONSchema) (tuple []*payload.JSONSchema, rest *payload.JSONSchema) {
	if tuple := s.List("items"); tuple != nil {
		return tuple, s.Single("additionalItems")
	}
	return s.List("prefixItems"), s.Single("items")
}

func (c jsonComparison) compareArrays(reader, writer *payload.JSONSchema, path string) []Problem {
	read, readRest := itemsOf(reader)
	written, writtenRest := itemsOf(writer)
	problems := c.compare(readRest, writtenRest, path+"[]")
	for i := 0; i < max(len(read), len(written)) && c.spend(1); i++ {
		now, old := readRest, writtenRest
		if i < len(read) {
			now = read[i]
		}
		if i < len(written) {
			old = written[i]
		}
		problems = join(problems, c.compare(now, old, fmt.Sprintf("%s[%d]", path, i)))
	}
	wantsUnique, _ := argumentOf[bool](reader, "uniqueItems")
	if isUnique, _ := argumentOf[bool](writer, "uniqueItems"); wantsUnique && !isUnique {
		problems = join(problems, c.tightened(path, "UNIQUE_ITEMS_ADDED", "requires unique items"))
	}
	return problems
}

// compareLogic compares the keywords that the reader may have only if the writer has them too.
func (c jsonComparison) compareLogic(reader, writer *payload.JSONSchema, path string) (problems []Problem) {
	for _, keyword := range []string{"not", "if", "then", "else", "contains", "propertyNames", "unevaluatedItems", "unevaluatedProperties"} {
		now, old := reader.Single(keyword), writer.Single(keyword)
		if now == nil {
			continue
		}
		// A reader's "not" must match no more than the writer's, and the two "if" must match the same values.
		mustCover, mustBeCovered := keyword != "not", keyword == "not" || keyword == "if"
		isKept := old != nil && (!mustCover || len(c.compare(now, old, path)) == 0) &&
			(!mustBeCovered || len(c.compare(old, now, path)) == 0)
		if !isKept {
			problems = join(problems, c.tightened(path, "CONDITION_NARROWED", "has a new or stricter %q", keyword))
		}
	}
	return problems
}
