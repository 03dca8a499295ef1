package payload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/dlclark/regexp2/v2"
)

// schemasPerLevel is how many nested subschemas, such as $ref and anyOf, are allowed for each level of a value.
const schemasPerLevel = 4

// jsonValidator checks one parsed JSON value against a schema. The keyword "format" is only an annotation.
type jsonValidator struct {
	ctx    context.Context
	limits *limits
	depth  int
	copied int // entries of type evaluated, which each enclosing subschema may hold again
	// aborted is set if the check could not be completed. As an ordinary error, "not" would turn it into a success.
	aborted error
}

// evaluated has the field names or item indexes of one value to which a subschema has applied. The keywords
// unevaluatedProperties and unevaluatedItems apply to the others. It is nil if neither keyword needs it.
type evaluated map[string]bool

func (e evaluated) add(name string) {
	if e != nil {
		e[name] = true
	}
}

// stopped reports whether the check has been aborted, or must be aborted now.
func (v *jsonValidator) stopped() bool {
	if v.aborted == nil && v.ctx.Err() != nil {
		v.aborted = context.Cause(v.ctx)
	}
	if v.aborted == nil && v.depth > schemasPerLevel*v.limits.depth {
		v.aborted = errors.New("the value is nested too deeply, or the schema refers to itself without end")
	}
	if v.aborted == nil && v.copied > v.limits.input {
		v.aborted = errTooSlow
	}
	return v.aborted != nil
}

// check returns why value does not fit s, which may be nil. If the value fits, check adds to outer what s has evaluated.
func (v *jsonValidator) check(s *jsonSchema, value any, outer evaluated) error {
	v.depth++
	defer func() { v.depth-- }()
	switch {
	case v.stopped():
		return v.aborted
	case s == nil:
		return nil
	case s.never:
		return errUnknownField
	case s.ref != nil && !s.modern:
		return v.check(s.ref, value, outer)
	}
	var seen evaluated
	if outer != nil || s.single["unevaluatedProperties"] != nil || s.single["unevaluatedItems"] != nil {
		seen = evaluated{}
	}
	if err := cmp.Or(s.checkType(value), s.checkEnum(value)); err != nil {
		return err
	}
	err := v.checkCombinations(s, value, seen)
	if err != nil {
		return err
	}
	switch value := value.(type) {
	case json.Number:
		err = v.checkNumber(s, value)
	case string:
		err = v.checkString(s, value)
	case []any:
		err = v.checkArray(s, value, seen)
	case map[string]any:
		err = v.checkObject(s, value, seen)
	}
	if err == nil && outer != nil {
		maps.Copy(outer, seen)
		v.copied += len(seen)
	}
	return err
}

func (s *jsonSchema) checkType(value any) error {
	argument, given := s.keywords["type"]
	if !given {
		return nil
	}
	allowed, isList := argument.([]any)
	if !isList {
		allowed = []any{argument}
	}
	actual := jsonTypeOf(value)
	for _, name := range allowed {
		if name == actual || (name == "number" && actual == "integer") {
			return nil
		}
	}
	return expected("the type "+alternatives(allowed), value)
}

func jsonTypeOf(value any) string {
	switch value := value.(type) {
	case nil:
		return "null"
	case bool:
		return "boolean"
	case string:
		return "string"
	case []any:
		return "array"
	case json.Number:
		if hasFraction := strings.Contains(canonicalNumber(value), "e-"); hasFraction {
			return "number"
		}
		return "integer"
	}
	return "object"
}

func alternatives(values []any) string {
	var texts []string
	for _, value := range values {
		texts = append(texts, describe(value))
	}
	return strings.Join(texts, " or ")
}

func canonical(value any) string { return string(appendCanonical(nil, value)) }

func (s *jsonSchema) checkEnum(value any) error {
	if constant, given := s.keywords["const"]; given && canonical(constant) != canonical(value) {
		return expected(describe(constant), value)
	}
	if allowed, given := s.keywords["enum"].([]any); given {
		actual := canonical(value)
		if !slices.ContainsFunc(allowed, func(candidate any) bool { return canonical(candidate) == actual }) {
			return expected(alternatives(allowed), value)
		}
	}
	return nil
}

// checkCombinations applies the subschemas that are about the value itself, and not about its fields or items.
func (v *jsonValidator) checkCombinations(s *jsonSchema, value any, seen evaluated) error {
	required := append([]*jsonSchema{s.ref}, s.lists["allOf"]...)
	if condition := s.single["if"]; condition != nil {
		if v.check(condition, value, seen) == nil {
			required = append(required, s.single["then"])
		} else {
			required = append(required, s.single["else"])
		}
	}
	object, _ := value.(map[string]any)
	for _, keyword := range []string{"dependencies", "dependentSchemas", "dependentRequired"} {
		for name, dependency := range s.named[keyword] {
			if _, present := object[name]; present {
				required = append(required, dependency)
			}
		}
	}
	for _, subschema := range required {
		if err := v.check(subschema, value, seen); err != nil {
			return err
		}
	}
	if excluded := s.single["not"]; excluded != nil && v.check(excluded, value, nil) == nil {
		return errors.New(`the schema excludes the value with "not"`)
	}
	if _, err := v.countFitting(s.lists["anyOf"], value, seen); err != nil {
		return err
	}
	count, err := v.countFitting(s.lists["oneOf"], value, seen)
	if count > 1 {
		return fmt.Errorf(`the value fits %d alternatives of "oneOf", and must fit only one`, count)
	}
	return err
}

// countFitting counts the alternatives that value fits. If it fits none, the error is that of the alternative that got
// deepest into the value. For "null or an address", that is the wrong field of the address.
func (v *jsonValidator) countFitting(options []*jsonSchema, value any, seen evaluated) (count int, closest error) {
	deepest := -1
	for _, option := range options {
		err := v.check(option, value, seen)
		depth := 0
		if inner, ok := errors.AsType[*fieldError](err); ok {
			depth = len(inner.path)
		}
		if err == nil {
			count++
		} else if depth > deepest || (depth == deepest && option.keywords["type"] != "null") {
			closest, deepest = err, depth
		}
	}
	if count > 0 {
		return count, nil
	}
	return 0, closest
}

// number returns the argument of a keyword, or nil if it is not a number.
func (s *jsonSchema) number(keyword string) *big.Rat {
	if text, given := s.keywords[keyword].(json.Number); given {
		return exactNumber(string(text))
	}
	return nil
}

func (v *jsonValidator) checkNumber(s *jsonSchema, value json.Number) error {
	number := exactNumber(string(value))
	if number == nil {
		v.aborted = fmt.Errorf("a number has more than %d digits", maxDigits)
		return v.aborted
	}
	for _, bound := range []struct {
		keyword   string
		outside   int // the result of Cmp for a number beyond the bound
		exclusive bool
	}{
		// In draft 4, exclusiveMinimum and exclusiveMaximum are booleans that modify the other two keywords.
		{"minimum", -1, s.keywords["exclusiveMinimum"] == true},
		{"maximum", 1, s.keywords["exclusiveMaximum"] == true},
		{"exclusiveMinimum", -1, true},
		{"exclusiveMaximum", 1, true},
	} {
		limit := s.number(bound.keyword)
		if limit == nil {
			continue
		}
		if order := number.Cmp(limit); order == bound.outside || (order == 0 && bound.exclusive) {
			return fmt.Errorf("%s violates the %s of %s", value, bound.keyword, s.keywords[bound.keyword])
		}
	}
	if step := s.number("multipleOf"); step != nil && step.Sign() > 0 && !number.Quo(number, step).IsInt() {
		return expected("a multiple of "+describe(s.keywords["multipleOf"]), value)
	}
	return nil
}

// checkCount checks a pair of keywords such as minItems and maxItems, for which suffix is "Items".
func (s *jsonSchema) checkCount(suffix string, count int, what string) error {
	actual := big.NewRat(int64(count), 1)
	if limit := s.number("min" + suffix); limit != nil && actual.Cmp(limit) < 0 {
		return fmt.Errorf("expected at least %s %s, not %d", limit.RatString(), what, count)
	}
	if limit := s.number("max" + suffix); limit != nil && actual.Cmp(limit) > 0 {
		return fmt.Errorf("expected at most %s %s, not %d", limit.RatString(), what, count)
	}
	return nil
}

func (v *jsonValidator) checkString(s *jsonSchema, text string) error {
	if pattern, given := s.keywords["pattern"].(string); given && !v.matches(pattern, text) {
		return expected("a string that matches "+pattern, text)
	}
	return s.checkCount("Length", utf8.RuneCountInString(text), "characters")
}

// maxPatternBytes limits a regular expression, whose compilation cannot be interrupted.
const maxPatternBytes = 4096

// matches uses JavaScript's syntax, as JSON Schema does. Package regexp lacks its lookaheads.
func (v *jsonValidator) matches(pattern, text string) bool {
	if len(pattern) > maxPatternBytes {
		v.aborted = fmt.Errorf("the schema has a pattern of more than %d bytes", maxPatternBytes)
	}
	if v.stopped() {
		return false
	}
	expression, err := regexp2.Compile(pattern, regexp2.ECMAScript|regexp2.Unicode)
	if err != nil {
		// Unicode mode rejects needless escapes such as \-, which validators in Java and Python accept.
		expression, err = regexp2.Compile(pattern, regexp2.ECMAScript)
	}
	if err != nil {
		v.aborted = fmt.Errorf("the schema has an invalid pattern: %w", err)
		return false
	}
	expression.MatchTimeout = v.limits.timeout
	matched, err := expression.MatchString(text)
	if err != nil {
		v.aborted = errTooSlow
	}
	return matched
}

func (v *jsonValidator) checkArray(s *jsonSchema, items []any, seen evaluated) error {
	if err := v.checkContains(s, items, seen); err != nil {
		return err
	}
	first, others := s.lists["prefixItems"], s.single["items"]
	if list, given := s.lists["items"]; given { // the spelling before draft 2020-12
		first, others = list, s.single["additionalItems"]
	}
	for i, item := range items {
		subschema, index := others, strconv.Itoa(i)
		if i < len(first) {
			subschema = first[i]
		}
		if subschema == nil && !seen[index] {
			subschema = s.single["unevaluatedItems"]
		}
		if subschema == nil {
			continue
		}
		if err := v.check(subschema, item, nil); err != nil {
			return inItem(i, err)
		}
		seen.add(index)
	}
	return cmp.Or(s.checkUnique(items), s.checkCount("Items", len(items), "items"))
}

func (s *jsonSchema) checkUnique(items []any) error {
	if unique, _ := s.keywords["uniqueItems"].(bool); !unique {
		return nil
	}
	indexes := map[string]int{}
	for i, item := range items {
		text := canonical(item)
		if earlier, repeated := indexes[text]; repeated {
			return inItem(i, fmt.Errorf("it repeats item %d, and the items must be unique", earlier))
		}
		indexes[text] = i
	}
	return nil
}

func (v *jsonValidator) checkContains(s *jsonSchema, items []any, seen evaluated) error {
	wanted := s.single["contains"]
	if wanted == nil {
		return nil
	}
	count := 0
	for i, item := range items {
		if v.check(wanted, item, nil) == nil {
			seen.add(strconv.Itoa(i))
			count++
		}
	}
	if count == 0 && s.number("minContains") == nil {
		return errors.New(`no item fits "contains"`)
	}
	return s.checkCount("Contains", count, `items that fit "contains"`)
}

func (v *jsonValidator) checkObject(s *jsonSchema, object map[string]any, seen evaluated) error {
	required, _ := s.keywords["required"].([]any)
	for _, item := range required {
		name, _ := item.(string)
		if _, present := object[name]; !present {
			return inField(name, errMissingField)
		}
	}
	for _, name := range sortedNames(object) {
		if err := v.check(s.single["propertyNames"], name, nil); err != nil {
			return inField(name, err)
		}
		for _, subschema := range v.schemasOfField(s, name, seen) {
			if err := v.check(subschema, object[name], nil); err != nil {
				return inField(name, err)
			}
			seen.add(name)
		}
	}
	return s.checkCount("Properties", len(object), "fields")
}

func (v *jsonValidator) schemasOfField(s *jsonSchema, name string, seen evaluated) (schemas []*jsonSchema) {
	if declared := s.named["properties"][name]; declared != nil {
		schemas = append(schemas, declared)
	}
	for pattern, subschema := range s.named["patternProperties"] {
		if v.matches(pattern, name) {
			schemas = append(schemas, subschema)
		}
	}
	fallback := s.single["additionalProperties"]
	if fallback == nil && !seen[name] {
		fallback = s.single["unevaluatedProperties"]
	}
	if len(schemas) == 0 && fallback != nil {
		schemas = append(schemas, fallback)
	}
	return schemas
}
