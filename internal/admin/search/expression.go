package search

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/itchyny/gojq"
)

// expression is a compiled jq expression. It has no access to files or the environment, because gojq offers them only
// through options. It is safe for concurrent use.
type expression struct {
	code *gojq.Code
	// reads has the parts of a value on which the result depends.
	reads *fields
	// isPresent tells for each field that reads names at the top level whether some value has had it.
	isPresent map[string]*atomic.Bool
	hasRun    atomic.Bool
}

// evaluationError is the failure of an expression on a valid value, such as the sum of a number and a string.
type evaluationError struct{ error }

// compile parses a jq expression. With onlySimple it accepts only what checkSimple does.
func compile(text string, onlySimple bool) (*expression, error) {
	if onlySimple && len(text) > maxSimpleLength {
		return nil, fmt.Errorf("the console accepts expressions of up to %d bytes; use `stele find`", maxSimpleLength)
	}
	invalid := func(cause error) error {
		return fmt.Errorf("the expression is not valid jq: %w; an example is `.status == \"failed\" and .total > 100`",
			cause)
	}
	query, err := gojq.Parse(text)
	if err != nil {
		return nil, invalid(err)
	}
	if assigns(query) {
		return nil, errors.New("the expression assigns with =, so it would match every record; compare with ==")
	}
	if onlySimple {
		if _, err := checkSimple(query); err != nil {
			return nil, err
		}
	}
	reads := fieldsOf(query)
	code, err := compileWithQuotedNumbers(query)
	if err != nil {
		return nil, invalid(err)
	}
	e := &expression{code: code, reads: reads, isPresent: map[string]*atomic.Bool{}}
	for name := range reads.named {
		e.isPresent[name] = new(atomic.Bool)
	}
	return e, nil
}

func (e *expression) noteFields(value any) {
	object, _ := value.(map[string]any)
	// Reading first keeps the workers from writing to the same cache line for each record.
	if !e.hasRun.Load() {
		e.hasRun.Store(true)
	}
	for name, isPresent := range e.isPresent {
		if _, has := object[name]; has && !isPresent.Load() {
			isPresent.Store(true)
		}
	}
}

// absentFields returns the fields that the expression has looked for in vain, such as orderId where the schema has order_id.
func (e *expression) absentFields() (names []string) {
	for _, name := range slices.Sorted(maps.Keys(e.isPresent)) {
		if e.hasRun.Load() && !e.isPresent[name].Load() {
			names = append(names, name)
		}
	}
	return names
}

// assigns reports whether a condition is an assignment, as in `.id = 7`, whose result is the changed value.
func assigns(q *gojq.Query) bool {
	switch {
	case q.Op == gojq.OpAnd, q.Op == gojq.OpOr:
		return assigns(q.Left) || assigns(q.Right)
	case q.Op == gojq.OpPipe:
		return assigns(q.Right)
	case selectCondition(q) != nil:
		return assigns(selectCondition(q))
	case q.Term != nil && q.Term.Type == gojq.TermTypeQuery && len(q.Term.SuffixList) == 0:
		return assigns(q.Term.Query)
	}
	return q.Op == gojq.OpAssign
}

// selectCondition returns f if q is exactly select(f), and otherwise nil.
func selectCondition(q *gojq.Query) *gojq.Query {
	isCall := len(q.FuncDefs) == 0 && q.Term != nil && q.Term.Type == gojq.TermTypeFunc && len(q.Term.SuffixList) == 0
	if isCall && q.Term.Func.Name == "select" && len(q.Term.Func.Args) == 1 {
		return q.Term.Func.Args[0]
	}
	return nil
}

// matches reports whether a result of the expression for a JSON document is neither false nor null.
func (e *expression) matches(ctx context.Context, document []byte) (bool, error) {
	value, err := e.reads.parse(string(document))
	if err != nil {
		return false, fmt.Errorf("the value is not JSON: %w", err)
	}
	e.noteFields(value)
	results := e.code.RunWithContext(ctx, value)
	for {
		result, exists := results.Next()
		if !exists {
			return false, nil
		}
		if err, failed := result.(error); failed {
			return false, evaluationError{err}
		}
		if result != nil && result != false {
			return true, nil
		}
	}
}

// parseWhole parses a JSON document. Numbers keep their digits: as a float64, 9007199254740993 would equal its neighbor.
func parseWhole(document string) (value any, err error) {
	decoder := json.NewDecoder(strings.NewReader(document))
	decoder.UseNumber()
	if err := decoder.Decode(&value); err != nil {
		return nil, err
	}
	if strings.Trim(document[decoder.InputOffset():], " \t\r\n") != "" {
		return nil, errors.New("more text follows the first value")
	}
	return value, nil
}
