package search

// A Protobuf int64, and a large Avro long or decimal, is decoded as a quoted number: a string such as "12". In jq, every
// string is greater than every number, "9" is greater than "10", and "12" * 2 is "1212". This file changes an expression
// so that comparisons take a quoted number by its value, and so that sorting and arithmetic fail on it.

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/itchyny/gojq"
)

// checkedBuiltins wraps the operators and functions of jq that would take a quoted number for text.
const checkedBuiltins = `
def _plus($a; $b): [$a, $b] | _rejectQuoted | $a + $b;
def _times($a; $b): [$a, $b] | _rejectQuoted | $a * $b;
def _over($a; $b): [$a, $b] | _rejectQuoted | $a / $b;
def _jq: add; def add: _rejectQuoted | _jq;
def _jq: min; def min: _rejectQuoted | _jq;
def _jq: max; def max: _rejectQuoted | _jq;
def _jq: sort; def sort: _rejectQuoted | _jq;
def _jq(f): min_by(f); def min_by(f): (map(f) | _rejectQuoted | empty), _jq(f);
def _jq(f): max_by(f); def max_by(f): (map(f) | _rejectQuoted | empty), _jq(f);
def _jq(f): sort_by(f); def sort_by(f): (map(f) | _rejectQuoted | empty), _jq(f);
def _jq(f): index(f); def index($wanted): _rejectMixed($wanted) | _jq($wanted);
def _jq(f): contains(f); def contains($wanted): _rejectMixed($wanted) | _jq($wanted);
def add(f): [f] | add;
def IN(candidates): any(_eq(.; candidates); .);
def IN(values; candidates): any(values; IN(candidates));
.`

// operatorFunctions names the function that replaces an operator. Subtraction and modulo fail on strings by themselves.
var operatorFunctions = map[gojq.Operator]string{
	gojq.OpEq: "_eq", gojq.OpNe: "_ne", gojq.OpLt: "_lt", gojq.OpLe: "_le", gojq.OpGt: "_gt", gojq.OpGe: "_ge",
	gojq.OpAdd: "_plus", gojq.OpMul: "_times", gojq.OpDiv: "_over",
}

// compileWithQuotedNumbers is gojq.Compile with the rules of this file. It modifies query.
func compileWithQuotedNumbers(query *gojq.Query) (*gojq.Code, error) {
	builtins, err := gojq.Parse(checkedBuiltins)
	if err != nil {
		return nil, err
	}
	eachQuery(reflect.ValueOf(query), replaceOperator)
	query.FuncDefs = append(builtins.FuncDefs, query.FuncDefs...)
	return gojq.Compile(query,
		gojq.WithFunction("_eq", 2, 2, func(_ any, args []any) any { return equal(args[0], args[1]) }),
		gojq.WithFunction("_ne", 2, 2, func(_ any, args []any) any { return !equal(args[0], args[1]) }),
		withOrdering("_lt", func(order int) bool { return order < 0 }),
		withOrdering("_le", func(order int) bool { return order <= 0 }),
		withOrdering("_gt", func(order int) bool { return order > 0 }),
		withOrdering("_ge", func(order int) bool { return order >= 0 }),
		gojq.WithFunction("_number", 1, 1, func(_ any, args []any) any { return json.Number(fmt.Sprint(args[0])) }),
		gojq.WithFunction("_rejectQuoted", 0, 0, rejectQuoted),
		gojq.WithFunction("_rejectMixed", 1, 1, rejectMixed))
}

// eachQuery visits the queries in a syntax tree, the innermost first. gojq has no visitor for its many types of node.
func eachQuery(node reflect.Value, visit func(*gojq.Query)) {
	switch node.Kind() {
	case reflect.Pointer:
		eachQuery(node.Elem(), visit)
		if query, _ := reflect.TypeAssert[*gojq.Query](node); query != nil {
			visit(query)
		}
	case reflect.Struct:
		for _, field := range node.Fields() {
			eachQuery(field, visit)
		}
	case reflect.Slice:
		for i := range node.Len() {
			eachQuery(node.Index(i), visit)
		}
	}
}

func replaceOperator(q *gojq.Query) {
	if name, isReplaced := operatorFunctions[q.Op]; isReplaced {
		q.Term = callOf(name, withAllDigits(q.Left), withAllDigits(q.Right))
		q.Left, q.Op, q.Right = nil, 0, nil
	}
}

func callOf(name string, args ...*gojq.Query) *gojq.Term {
	return &gojq.Term{Type: gojq.TermTypeFunc, Func: &gojq.Func{Name: name, Args: args}}
}

// withAllDigits keeps gojq from rounding a literal such as 12345678901234567.89, which would then miss that decimal.
func withAllDigits(operand *gojq.Query) *gojq.Query {
	if !isLiteralQuery(operand) {
		return operand
	}
	text := operand.String()
	if !isDecimal(text) || !strings.Contains(text, ".") {
		return operand
	}
	digits := &gojq.Term{Type: gojq.TermTypeString, Str: &gojq.String{Str: text}}
	return &gojq.Query{Term: callOf("_number", &gojq.Query{Term: digits})}
}

// maxDecimalLength bounds the time of one comparison. It exceeds the longest decimal that package payload decodes.
const maxDecimalLength = 2500

// isDecimal reports whether text is a JSON number without an exponent. IDs such as 007 and 12e4 are not.
func isDecimal(text string) bool {
	return len(text) <= maxDecimalLength && strings.Trim(text, "-.0123456789") == "" && json.Valid([]byte(text))
}

func isString(value any) bool { return gojq.TypeOf(value) == "string" }
func isNumber(value any) bool { return gojq.TypeOf(value) == "number" }

func isQuotedNumber(value any) bool {
	text, _ := value.(string)
	return text != "" && isDecimal(text)
}

func areStringAndNumber(a, b any) bool {
	return (isString(a) && isNumber(b)) || (isNumber(a) && isString(b))
}

// exactValue returns the value of a finite number or of a quoted number, and nil for any other string or number.
func exactValue(value any) *big.Rat {
	text := fmt.Sprint(value)
	if !isDecimal(text) {
		// Going through a float bounds the exponent: 1e999999 would have a million digits.
		rounded, err := strconv.ParseFloat(text, 64)
		if err != nil || isString(value) {
			return nil
		}
		text = fmt.Sprint(rounded)
	}
	exact, _ := new(big.Rat).SetString(text)
	return exact
}

// compare is gojq.Compare, but orders quoted numbers, times and Avro's unions by value. It fails for a number and any other string.
func compare(a, b any) (int, error) {
	a, b = withoutBranch(a, b), withoutBranch(b, a)
	if order, areTimes := compareTimes(a, b); areTimes {
		return order, nil
	}
	isByValue := areStringAndNumber(a, b) || (isQuotedNumber(a) && isQuotedNumber(b))
	if !isByValue {
		return gojq.Compare(a, b), nil
	}
	exactA, exactB := exactValue(a), exactValue(b)
	if exactA == nil || exactB == nil {
		return 0, fmt.Errorf("%s and %s cannot be compared as numbers", gojq.Preview(a), gojq.Preview(b))
	}
	return exactA.Cmp(exactB), nil
}

func withOrdering(name string, holds func(order int) bool) gojq.CompilerOption {
	return gojq.WithFunction(name, 2, 2, func(_ any, args []any) any {
		order, err := compare(args[0], args[1])
		if err != nil {
			return err
		}
		return holds(order)
	})
}

// equal is jq's ==, except that "12" equals 12, and that times and Avro's unions are compared by value.
func equal(a, b any) bool {
	a, b = withoutBranch(a, b), withoutBranch(b, a)
	if order, areTimes := compareTimes(a, b); areTimes {
		return order == 0
	}
	switch a := a.(type) {
	case []any:
		b, isArray := b.([]any)
		return isArray && slices.EqualFunc(a, b, equal)
	case map[string]any:
		b, isObject := b.(map[string]any)
		return isObject && maps.EqualFunc(a, b, equal)
	case string:
		if b, isText := b.(string); isText {
			return a == b // the versions "1.1" and "1.10" differ
		}
	}
	order, err := compare(a, b)
	return err == nil && order == 0
}

var errQuotedNumber = errors.New("a number in quotes would be taken for text here; convert it with tonumber, as in " +
	"`(.units | tonumber) * 2`")

// rejectQuoted returns its input, or an error for an array whose only strings are quoted numbers.
func rejectQuoted(input any, _ []any) any {
	values, _ := input.([]any)
	hasText := slices.ContainsFunc(values, func(value any) bool { return isString(value) && !isQuotedNumber(value) })
	if !hasText && slices.ContainsFunc(values, isQuotedNumber) {
		return errQuotedNumber
	}
	return input
}

// rejectMixed returns its input, or an error if jq would look for a number among quoted numbers, or the reverse.
func rejectMixed(input any, args []any) any {
	if mixesNumbers(input, args[0]) {
		return errQuotedNumber
	}
	return input
}

func mixesNumbers(value, wanted any) bool {
	if elements, isArray := value.([]any); isArray {
		return slices.ContainsFunc(elements, func(element any) bool { return mixesNumbers(element, wanted) })
	}
	switch wanted := wanted.(type) {
	case []any:
		return slices.ContainsFunc(wanted, func(element any) bool { return mixesNumbers(value, element) })
	case map[string]any:
		object, _ := value.(map[string]any)
		for name, field := range wanted {
			if mixesNumbers(object[name], field) {
				return true
			}
		}
	}
	return areStringAndNumber(value, wanted) && equal(value, wanted)
}
