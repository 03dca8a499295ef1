package search

import (
	"cmp"
	"fmt"
	"regexp/syntax"
	"slices"

	"github.com/itchyny/gojq"
)

const (
	maxSimpleLength = 500
	// maxPatternSize limits the instructions of a regular expression. A match cannot be interrupted, and its time is
	// proportional to this size.
	maxPatternSize = 200
)

var (
	// plainFunctions take no argument. Repeating them does not make a value grow.
	plainFunctions = []string{
		"not", "length", "type", "keys", "first", "last", "tonumber", "tostring", "ascii_downcase", "ascii_upcase",
	}
	// literalFunctions are accepted with a literal as their argument.
	literalFunctions = []string{"has", "contains", "startswith", "endswith"}
)

// checkSimple returns an error unless q is safe to run in a broker. many reports whether q can have several results.
//
// A timeout would not do: `"x" * 1e9` allocates a gigabyte in one step. A simple expression cannot build larger values,
// and each of its terms visits a part of the input at most once. So it has no arithmetic, constructors, variables or
// recursion, and nothing reads the input again for each of several results, as `.[] == .[]` does.
func checkSimple(q *gojq.Query) (many bool, err error) {
	if q.Meta != nil || len(q.Imports) > 0 || len(q.FuncDefs) > 0 || len(q.Patterns) > 0 {
		return false, notSimple(q)
	}
	if q.Term != nil {
		return checkSimpleTerm(q.Term)
	}
	if q.Op != gojq.OpPipe && q.Op != gojq.OpAlt && !isComparison(q.Op) && !isLogical(q.Op) {
		return false, notSimple(q)
	}
	manyLeft, leftErr := checkSimple(q.Left)
	manyRight, rightErr := checkSimple(q.Right)
	if err := cmp.Or(leftErr, rightErr); err != nil {
		return false, err
	}
	repeatsRight := manyLeft && !isLiteralQuery(q.Right)
	repeatsLeft := manyRight && isComparison(q.Op) && !isLiteralQuery(q.Left)
	if q.Op != gojq.OpPipe && (repeatsRight || repeatsLeft) {
		return false, repeatsWork(q)
	}
	return manyLeft || manyRight, nil
}

func checkSimpleTerm(t *gojq.Term) (many bool, err error) {
	switch {
	case !hasConstantIndexes(t):
		err = notSimple(t)
	case isLiteral(t), t.Type == gojq.TermTypeIdentity, t.Type == gojq.TermTypeIndex:
	case t.Type == gojq.TermTypeQuery:
		many, err = checkSimple(t.Query)
	case t.Type == gojq.TermTypeFunc:
		err = checkSimpleCall(t.Func)
	default:
		err = notSimple(t)
	}
	iterates := slices.ContainsFunc(t.SuffixList, func(s *gojq.Suffix) bool { return s.Iter })
	return many || iterates, err
}

// checkSimpleCall accepts only calls that have at most one result.
func checkSimpleCall(call *gojq.Func) error {
	onlyLiterals := !slices.ContainsFunc(call.Args, func(arg *gojq.Query) bool { return !isLiteralQuery(arg) })
	switch {
	case slices.Contains(plainFunctions, call.Name) && len(call.Args) == 0:
		return nil
	case slices.Contains(literalFunctions, call.Name) && onlyLiterals:
		return nil
	case call.Name == "test" && onlyLiterals && len(call.Args) > 0 && call.Args[0].Term.Str != nil:
		return checkPattern(call.Args[0].Term.Str.Str)
	case call.Name == "select", isQuantifier(call):
		for _, arg := range call.Args {
			many, err := checkSimple(arg)
			if err != nil {
				return err
			}
			if many && call.Name == "select" {
				return repeatsWork(call) // it would return its whole input many times
			}
		}
		return nil
	}
	return notSimple(call)
}

func checkPattern(pattern string) error {
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return err
	}
	if patternSize(parsed) > maxPatternSize {
		return fmt.Errorf("the regular expression `%s` is too large for the console; use `stele find`", pattern)
	}
	return nil
}

// patternSize estimates the instructions of a regular expression without compiling it, which would allocate them.
func patternSize(pattern *syntax.Regexp) int {
	if pattern.Op == syntax.OpLiteral {
		return len(pattern.Rune)
	}
	size := 0
	for _, part := range pattern.Sub {
		size += patternSize(part)
	}
	return 1 + size*max(1, pattern.Min, pattern.Max)
}

func notSimple(part fmt.Stringer) error {
	return fmt.Errorf("the console cannot run `%s`: it accepts fields, comparisons, and, or, and simple functions such "+
		"as contains, test and any; put text in double quotes, or use `stele find`, which accepts all of jq", part)
}

func repeatsWork(part fmt.Stringer) error {
	return fmt.Errorf("the console cannot run `%s`: write a condition on a list as `any(.items[]; .price > 5)`, or use "+
		"`stele find`, which accepts all of jq", part)
}

// isLiteral reports whether t is null, a boolean, a number, or a string without interpolation.
func isLiteral(t *gojq.Term) bool {
	if len(t.SuffixList) > 0 {
		return false
	}
	switch t.Type {
	case gojq.TermTypeNull, gojq.TermTypeTrue, gojq.TermTypeFalse, gojq.TermTypeNumber:
		return true
	case gojq.TermTypeString:
		return len(t.Str.Queries) == 0
	case gojq.TermTypeUnary:
		return isLiteral(t.Unary.Term)
	}
	return false
}

func isLiteralQuery(q *gojq.Query) bool {
	return len(q.FuncDefs) == 0 && q.Term != nil && isLiteral(q.Term)
}

// hasConstantIndexes reports whether all indexes and slices of t are names or literals.
func hasConstantIndexes(t *gojq.Term) bool {
	isComputed := func(bound *gojq.Query) bool { return bound != nil && !isLiteralQuery(bound) }
	for _, step := range append([]*gojq.Suffix{{Index: t.Index}}, t.SuffixList...) {
		if step.Index == nil {
			continue
		}
		isInterpolated := step.Index.Str != nil && len(step.Index.Str.Queries) > 0
		if isInterpolated || isComputed(step.Index.Start) || isComputed(step.Index.End) {
			return false
		}
	}
	return true
}
