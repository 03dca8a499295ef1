package schemas

import (
	"regexp"
	"slices"

	"github.com/stelelog/stele/internal/admin/payload"
)

// jsonComparison checks that a reader's schema accepts every value that a writer's schema accepts. No program can decide that for
// all schemas, so it compares them keyword by keyword, and reports a problem when in doubt.
//
// This file takes $ref, allOf, anyOf and oneOf apart. jsonschema_keywords.go compares the remaining keywords.
type jsonComparison struct {
	*comparison
	// results has the result for each pair of a reader's and a writer's schema. A pair that is still being compared has no
	// problems, which ends the recursion of a schema that refers to itself.
	results  map[[2]*payload.JSONSchema][]Problem
	patterns map[string]*regexp.Regexp // nil for a pattern that Go cannot compile
}

func newJSONComparison(c *comparison) jsonComparison {
	return jsonComparison{c, map[[2]*payload.JSONSchema][]Problem{}, map[string]*regexp.Regexp{}}
}

// condition is one of the conditions that a value must all meet to fit a schema.
type condition struct {
	schema *payload.JSONSchema
	// choice is anyOf or oneOf if the condition is that keyword of the schema. If it is empty, the condition consists of the
	// schema's keywords other than $ref, allOf, anyOf and oneOf.
	choice string
}

func (c condition) branches() []*payload.JSONSchema { return c.schema.List(c.choice) }

// conditionsOf returns at least one condition.
func (c jsonComparison) conditionsOf(s *payload.JSONSchema) (conditions []condition) {
	pending, seen := []*payload.JSONSchema{s}, map[*payload.JSONSchema]bool{}
	for i := 0; i < len(pending) && c.spend(1); i++ {
		s := pending[i]
		if seen[s] {
			continue
		}
		seen[s] = true
		target, isAlone := s.Target()
		if target != nil {
			pending = append(pending, target)
		}
		if isAlone {
			continue
		}
		conditions = append(conditions, condition{schema: s})
		for _, choice := range []string{"anyOf", "oneOf"} {
			if s.List(choice) != nil {
				conditions = append(conditions, condition{s, choice})
			}
		}
		pending = append(pending, s.List("allOf")...)
	}
	// References that only lead to each other restrict nothing.
	if len(conditions) == 0 {
		return []condition{{}}
	}
	return conditions
}

// compare returns why reader does not accept all values of writer. A nil schema accepts everything. path is as in jq.
func (c jsonComparison) compare(reader, writer *payload.JSONSchema, path string) (problems []Problem) {
	defer c.descend()()
	pair := [2]*payload.JSONSchema{reader, writer}
	if known, isKnown := c.results[pair]; isKnown || reader == nil || !c.spend(stepsPerRemembered) {
		return known
	}
	c.results[pair] = nil
	path = shorten(path)
	for _, wanted := range c.conditionsOf(reader) {
		problems = join(problems, c.implies(wanted, writer, path))
	}
	c.results[pair] = problems
	return problems
}

// implies returns why a value of writer may not meet a condition of the reader.
func (c jsonComparison) implies(wanted condition, writer *payload.JSONSchema, path string) (closest []Problem) {
	defer c.descend()()
	for _, given := range c.conditionsOf(writer) {
		var problems []Problem
		switch {
		case given.schema.AcceptsNothing() || !c.spend(1):
			return nil
		case given.choice == "anyOf" && wanted.choice == "oneOf" && len(given.branches()) > 1:
			problems = c.problem(path, "COMBINED_TYPE_CHANGED", "keep the keyword",
				"a value may fit several branches of anyOf in %s, and only one branch of oneOf in %s", c.writer, c.reader)
		case given.choice != "":
			for _, branch := range given.branches() {
				problems = join(problems, c.implies(wanted, branch, path))
			}
		case wanted.choice != "":
			problems = c.fitsABranch(wanted, writer, path)
		default:
			problems = c.compareKeywords(wanted.schema, given.schema, path)
		}
		// Any one of the writer's conditions suffices, because its values meet all of them.
		if len(problems) == 0 {
			return nil
		}
		// A schema that has only $ref or oneOf begins with a condition that says nothing, and its problems would mislead.
		if closest == nil || given.choice != "" || len(typesOf(given.schema)) < len(jsonTypes) {
			closest = problems
		}
	}
	return closest
}

// fitsABranch returns why no branch of a reader's anyOf or oneOf accepts all values of writer.
func (c jsonComparison) fitsABranch(wanted condition, writer *payload.JSONSchema, path string) []Problem {
	// Each type of "type": ["null", "string"] may fit another branch.
	if types := listOf(writer, "type"); len(types) > 1 && c.spend(len(types)*writer.Size()) {
		var problems []Problem
		for _, name := range typesOf(writer) {
			problems = join(problems, c.fitsABranch(wanted, writer.WithType(name), path))
		}
		return problems
	}
	var closest []Problem
	for _, branch := range wanted.branches() {
		if !c.spend(1) {
			return nil
		}
		problems := c.compare(branch, writer, path)
		if len(problems) == 0 {
			return nil
		}
		hasOtherType := slices.ContainsFunc(problems, func(p Problem) bool { return p.Rule == typeNarrowed })
		if !hasOtherType && (closest == nil || len(problems) < len(closest)) {
			closest = problems
		}
	}
	if closest != nil {
		return closest
	}
	return c.problem(path, "SUM_TYPE_NARROWED", c.either("keep a branch for those values", "put the new values in a new property"),
		"%s allows values that fit no branch of %s in %s", c.writer, wanted.choice, c.reader)
}
