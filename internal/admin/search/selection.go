// Package search selects records by position, key, header, text and jq expression. `stele find`, `stele redrive` and
// the console share it. Package admin fetches the records.
//
// A record that cannot be decoded or evaluated neither matches nor passes for a mismatch: it is counted, and reported.
//
// All locks are leaves. Start reading at Selection, and then at Search.Find.
package search

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/protocol/record"
)

// MaxLast is the largest Selection.Last.
const MaxLast = 10_000

// maxHeaderConditions limits Selection.Headers. Each condition is compared with up to a million headers of a record,
// which cannot be interrupted, and a form posted to the console has room for 60,000 conditions.
const maxHeaderConditions = 32

// Selection describes records as the user has entered it. A record must meet all conditions that are set.
type Selection struct {
	Partitions []int32 `json:"partitions,omitempty"`
	// From and Until are offsets or times, in the syntax of admin.ParsePosition. From is included, and Until is not.
	From  string `json:"from,omitempty"`
	Until string `json:"until,omitempty"`
	// Last keeps only this many of the newest matches, of all partitions together.
	Last int `json:"last,omitempty"`
	// Key must equal the bytes of the key, or its value if the key is JSON or has a schema.
	Key string `json:"key,omitempty"`
	// Headers have the form NAME=VALUE, or NAME for any value.
	Headers []string `json:"headers,omitempty"`
	// Text must occur in the key, the value or a header, in upper or lower case.
	Text string `json:"text,omitempty"`
	// Where is a jq expression on the decoded value. One of its results must be neither false nor null.
	Where string `json:"where,omitempty"`
	// Uncommitted includes the records of aborted and open transactions.
	Uncommitted bool `json:"uncommitted,omitempty"`
}

// Options are the circumstances of a search.
type Options struct {
	// Decoder decodes the keys and values that have a schema. It may be nil.
	Decoder *payload.Decoder
	// Now is the time from which "-1h" counts back. Its location applies to times without a zone.
	Now time.Time
	// InBroker limits the search to what a broker can safely run for any user; see checkSimple.
	InBroker bool
	// Progress, unless it is nil, is called concurrently with the number of records read so far, and the number of
	// offsets to read. Compaction and transaction markers leave offsets without a record.
	Progress func(read, total int64)
}

// Search is one use of a Selection. Its counts add up over all its calls.
type Search struct {
	selection      Selection
	o              Options
	offsets, times interval
	text           textMatcher
	where          *expression // nil if there is none

	read        atomic.Int64
	withoutCopy atomic.Int64 // see Report.WithoutCopy
	total       int64        // set before a scan starts
	// evaluating makes a search in a broker parse one value at a time, which limits its memory and CPU.
	evaluating sync.Mutex

	mu     sync.Mutex
	report Report
}

// interval is the numbers from first up to, but not including, end.
type interval struct{ first, end int64 }

func (i interval) contains(n int64) bool {
	return n >= i.first && (n < i.end || i.end == math.MaxInt64)
}

// New checks a selection, and compiles its expression. An error is a mistake in the selection.
func New(selection Selection, o Options) (*Search, error) {
	all := interval{math.MinInt64, math.MaxInt64}
	s := &Search{selection: selection, o: o, offsets: all, times: all, text: newTextMatcher(selection.Text)}
	if selection.Last < 0 || selection.Last > MaxLast {
		return nil, fmt.Errorf("cannot select the last %d records: choose 1 to %d, or a time range",
			selection.Last, MaxLast)
	}
	if len(selection.Headers) > maxHeaderConditions {
		return nil, fmt.Errorf("cannot select by %d headers: name at most %d", len(selection.Headers), maxHeaderConditions)
	}
	if err := parseBound(selection.From, "earliest", o.Now, &s.offsets.first, &s.times.first); err != nil {
		return nil, err
	}
	if err := parseBound(selection.Until, "latest", o.Now, &s.offsets.end, &s.times.end); err != nil {
		return nil, err
	}
	if s.offsets.first >= s.offsets.end || s.times.first >= s.times.end {
		return nil, fmt.Errorf("the range from %s until %s is empty: its end is not included, and must be after its start",
			selection.From, selection.Until)
	}
	if selection.Where != "" {
		where, err := compile(selection.Where, o.InBroker)
		if err != nil {
			return nil, err
		}
		s.where = where
	}
	return s, nil
}

// parseBound sets either offset or timestamp, unless text is empty or the word for no bound.
func parseBound(text, unbounded string, now time.Time, offset, timestamp *int64) error {
	if text == "" || text == unbounded {
		return nil
	}
	position, err := admin.ParsePosition(strings.Replace(text, " ", "T", 1), now)
	switch {
	case err == nil && position.Kind == admin.FromOffset:
		*offset = position.Value
	case err == nil && position.Kind == admin.FromTime:
		*timestamp = position.Value
	default:
		return fmt.Errorf("%q cannot limit the range: use an offset, a time such as 2026-01-31T10:00:00Z, or a duration "+
			"back such as -1h", text)
	}
	return nil
}

// Matcher returns the function for admin.Scan.Match. It checks all conditions except Partitions and Last.
func (s *Search) Matcher(ctx context.Context) func(*records.ScannedRecord) bool {
	const progressInterval = 1000
	return func(r *records.ScannedRecord) bool {
		if read := s.read.Add(1); read%progressInterval == 0 && s.o.Progress != nil {
			s.o.Progress(read, s.total)
		}
		if !s.offsets.contains(r.Offset) || !s.times.contains(r.Timestamp) || !s.hasHeaders(r) {
			return false
		}
		matches, err := s.matchesContent(ctx, r)
		if !matches && isDeadLetterWithoutCopy(r) {
			s.withoutCopy.Add(1)
		}
		if (!matches && err == nil) || ctx.Err() != nil {
			return false
		}
		isHidden := !s.selection.Uncommitted && r.IsUncommitted()
		if matches && !isHidden {
			return true
		}
		s.countOmitted(r, isHidden, err)
		return false
	}
}

// isDeadLetterWithoutCopy reports whether r only names the record on which a share group has failed (KIP-1191).
func isDeadLetterWithoutCopy(r *records.ScannedRecord) bool {
	namesTopic := func(h record.Header) bool { return string(h.Key) == records.DeadLetterPrefix+"topic" }
	return r.Key == nil && r.Value == nil && slices.ContainsFunc(r.Headers, namesTopic)
}

// countOmitted counts a match that its transaction hides, or a record that could not be checked because of err.
func (s *Search) countOmitted(r *records.ScannedRecord, isHidden bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, inExpression := errors.AsType[evaluationError](err)
	switch {
	case isHidden && err != nil:
		// The record would be omitted whether or not it matches.
	case isHidden && r.Transaction == records.TransactionAborted:
		s.report.Aborted++
	case isHidden:
		s.report.Unstable++
	case inExpression:
		s.report.Unevaluated.Add(r, err)
	default:
		s.report.Undecoded.Add(r, err)
	}
}

func (s *Search) hasHeaders(r *records.ScannedRecord) bool {
	for _, wanted := range s.selection.Headers {
		name, value, hasValue := strings.Cut(wanted, "=")
		isWanted := func(h record.Header) bool {
			return string(h.Key) == name && (!hasValue || string(h.Value) == value || payload.IsBinaryInteger(h.Value, value))
		}
		if !slices.ContainsFunc(r.Headers, isWanted) {
			return false
		}
	}
	return true
}

// matchesContent checks the conditions that may need decoding, the cheapest first. It returns false with an error.
func (s *Search) matchesContent(ctx context.Context, r *records.ScannedRecord) (bool, error) {
	if matches, err := s.hasKey(ctx, r.Key); !matches {
		return false, err
	}
	if matches, err := s.hasText(ctx, r); !matches {
		return false, err
	}
	return s.meetsExpression(ctx, r.Value)
}

var errNoRegistry = errors.New("seems to have a schema, but no schema registry is in use")

// decode returns data as JSON, or nil if it has no schema.
func (s *Search) decode(ctx context.Context, part payload.Part, data []byte) ([]byte, error) {
	decoded, err := s.o.Decoder.JSON(ctx, part, data)
	if err == nil {
		return decoded.AsRead()
	}
	if !errors.Is(err, payload.ErrNoSchema) {
		return nil, err
	}
	if payload.HasSchemaHeader(data) {
		return nil, fmt.Errorf("the %s %w", part, errNoRegistry)
	}
	return nil, nil
}

func (s *Search) hasKey(ctx context.Context, key []byte) (bool, error) {
	wanted := s.selection.Key
	if wanted == "" || string(key) == wanted {
		return true, nil
	}
	decoded, err := s.decode(ctx, payload.Key, key)
	hasSchema := decoded != nil
	switch {
	case err != nil:
		return false, fmt.Errorf("%w; %s", err, keyTypeAdvice)
	case hasSchema:
		return isSameValue(decoded, wanted), nil
	case !payload.IsText(key):
		return false, errors.New("the key is not text; " + keyTypeAdvice)
	}
	// Other text is compared exactly, because the versions 1.1 and 1.10 differ.
	mayBeJSON := len(key) > 0 && len(key) <= payload.MaxDecoded && strings.ContainsRune(`{["`, rune(key[0]))
	return mayBeJSON && isSameValue(key, wanted), nil
}

const keyTypeAdvice = "if the keys are numbers, name their type with --key-type of `stele find`, as in --key-type long"

// isSameValue reports whether a JSON document has the value that the user has typed. Nobody would type the quotes of a string.
func isSameValue(document []byte, typed string) bool {
	value, err := parseWhole(string(document))
	if err != nil {
		return false
	}
	typedValue, err := parseWhole(typed)
	return value == any(typed) || (err == nil && equal(value, typedValue))
}

func (s *Search) hasText(ctx context.Context, r *records.ScannedRecord) (bool, error) {
	contains := s.text.isIn
	inHeader := func(h record.Header) bool { return contains(h.Key) || contains(h.Value) }
	if s.selection.Text == "" || contains(r.Key) || contains(r.Value) || slices.ContainsFunc(r.Headers, inHeader) {
		return true, nil
	}
	key, keyErr := s.decode(ctx, payload.Key, r.Key)
	value, valueErr := s.decode(ctx, payload.Value, r.Value)
	if contains(key) || contains(value) {
		return true, nil
	}
	// A key that is a 64-bit integer often starts like a schema ID. It would fail every search of a topic with plain values.
	if errors.Is(keyErr, errNoRegistry) {
		return false, valueErr
	}
	return false, cmp.Or(valueErr, keyErr)
}

func (s *Search) meetsExpression(ctx context.Context, value []byte) (bool, error) {
	if s.where == nil {
		return true, nil
	}
	decoded, err := s.decode(ctx, payload.Value, value)
	switch {
	case err != nil:
		return false, err
	case decoded != nil:
		value = decoded
	case value == nil:
		value = []byte("null")
	}
	if s.o.InBroker {
		if len(value) > payload.MaxDecoded {
			return false, errors.New("the value is too large for an expression in the console; use `stele find`")
		}
		s.evaluating.Lock()
		defer s.evaluating.Unlock()
	}
	return s.where.matches(ctx, value)
}
