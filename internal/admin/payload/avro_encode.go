package payload

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

func (c avroCodec) fromJSON(ctx context.Context, text []byte) ([]byte, error) {
	value, err := parseJSON(text)
	if err != nil {
		return nil, err
	}
	e := avroEncoder{ctx: ctx, limits: c.limits}
	err = e.value(c.root, value, 0)
	return e.out, err
}

// avroEncoder appends parsed JSON values to out as Avro. It accepts what avroDecoder prints.
type avroEncoder struct {
	ctx    context.Context
	limits *limits
	out    []byte
}

func (e *avroEncoder) checkLimits(depth int) error {
	if e.ctx.Err() != nil {
		return context.Cause(e.ctx)
	}
	return e.limits.check(len(e.out), depth)
}

func (e *avroEncoder) value(t *avroType, value any, depth int) error {
	if err := e.checkLimits(depth); err != nil {
		return err
	}
	switch t.Type {
	case "null":
		if value != nil {
			return expected("null", value)
		}
		return nil
	case "boolean":
		return e.boolean(value)
	case "int", "long":
		return e.integer(t, value)
	case "float":
		return e.float(32, value)
	case "double":
		return e.float(64, value)
	case "string":
		return e.string(t, value)
	case "bytes", "fixed":
		return e.bytes(t, value)
	case "enum":
		return e.enum(t, value)
	case "array":
		return e.array(t, value, depth)
	case "map":
		return e.entries(t, value, depth)
	case "union":
		return e.union(t, value, depth)
	}
	return e.record(t, value, depth)
}

func (e *avroEncoder) writeLong(value int64) { e.out = binary.AppendVarint(e.out, value) }

func (e *avroEncoder) writeBytes(data []byte) {
	e.writeLong(int64(len(data)))
	e.out = append(e.out, data...)
}

// numberText returns the text of a number, which may be in quotes to protect its digits, or "" for other values.
func numberText(value any) string {
	if number, ok := value.(json.Number); ok {
		return string(number)
	}
	text, _ := value.(string)
	return text
}

// wholeNumber returns value if it is an integer from lowest to highest.
func wholeNumber(value any, lowest, highest int64) (int64, error) {
	number := exactNumber(numberText(value))
	if number == nil || !number.IsInt() {
		return 0, expected("a whole number", value)
	}
	whole := number.Num().Int64()
	if !number.Num().IsInt64() || whole < lowest || whole > highest {
		return 0, expected(fmt.Sprintf("a number from %d to %d", lowest, highest), value)
	}
	return whole, nil
}

func (e *avroEncoder) boolean(value any) error {
	switch value {
	case false:
		e.out = append(e.out, 0)
	case true:
		e.out = append(e.out, 1)
	default:
		return expected("true or false", value)
	}
	return nil
}

func (e *avroEncoder) integer(t *avroType, value any) (err error) {
	var number int64
	switch timeType := avroTimeOf(t.logical); {
	case timeType.unit != 0 && exactNumber(numberText(value)) == nil:
		number, err = timeType.parse(value)
	case t.Type == "int":
		number, err = wholeNumber(value, math.MinInt32, math.MaxInt32)
	default:
		number, err = wholeNumber(value, math.MinInt64, math.MaxInt64)
	}
	e.writeLong(number)
	return err
}

func (e *avroEncoder) float(bits int, value any) error {
	number, err := strconv.ParseFloat(numberText(value), bits)
	if err != nil {
		return expected(fmt.Sprintf("a %d-bit floating-point number", bits), value)
	}
	if bits == 32 {
		e.out = binary.LittleEndian.AppendUint32(e.out, math.Float32bits(float32(number)))
	} else {
		e.out = binary.LittleEndian.AppendUint64(e.out, math.Float64bits(number))
	}
	return nil
}

func (e *avroEncoder) string(t *avroType, value any) error {
	text, ok := value.(string)
	if !ok {
		return expected("a string", value)
	}
	if t.logical == "uuid" {
		if _, err := encodeUUID(value); err != nil {
			return err
		}
	}
	e.writeBytes([]byte(text))
	return nil
}

func (e *avroEncoder) bytes(t *avroType, value any) (err error) {
	// A decimal is padded to the size of its fixed type.
	if err := e.limits.check(t.Size, 0); err != nil {
		return err
	}
	var data []byte
	switch t.logical {
	case "decimal":
		data, err = encodeDecimal(t, value)
	case "big-decimal":
		data, err = encodeBigDecimal(value)
	case "uuid":
		data, err = encodeUUID(value)
	case "duration":
		data, err = encodeDuration(value)
	default:
		text, isString := value.(string)
		if data, err = base64.StdEncoding.DecodeString(text); err != nil || !isString {
			return expected("bytes in base64", value)
		}
	}
	switch {
	case err != nil:
		return err
	case t.Type == "bytes":
		e.writeBytes(data)
	case len(data) != t.Size:
		return fmt.Errorf("expected %d bytes, not %d", t.Size, len(data))
	default:
		e.out = append(e.out, data...)
	}
	return nil
}

func (e *avroEncoder) enum(t *avroType, value any) error {
	symbol, _ := value.(string)
	index := slices.Index(t.Symbols, symbol)
	if index < 0 {
		return expected("one of "+strings.Join(t.Symbols, ", "), value)
	}
	e.writeLong(int64(index))
	return nil
}

func (e *avroEncoder) array(t *avroType, value any, depth int) error {
	items, ok := value.([]any)
	if !ok {
		return expected("an array", value)
	}
	if len(items) > 0 {
		e.writeLong(int64(len(items)))
	}
	for i, item := range items {
		if err := e.value(t.element, item, depth+1); err != nil {
			return inItem(i, err)
		}
	}
	e.writeLong(0)
	return nil
}

func (e *avroEncoder) entries(t *avroType, value any, depth int) error {
	object, ok := value.(map[string]any)
	if !ok {
		return expected("an object", value)
	}
	if len(object) > 0 {
		e.writeLong(int64(len(object)))
	}
	for _, name := range sortedNames(object) {
		e.writeBytes([]byte(name))
		if err := e.value(t.element, object[name], depth+1); err != nil {
			return inField(name, err)
		}
	}
	e.writeLong(0)
	return nil
}

func (e *avroEncoder) union(t *avroType, value any, depth int) error {
	object, _ := value.(map[string]any)
	var names []string
	for i, branch := range t.branches {
		inner, selected := value, false
		switch {
		case branch.Type == "null":
			selected = value == nil
		case !t.namesBranches():
			selected = value != nil
		case len(object) == 1:
			inner, selected = object[branch.name]
		}
		if selected {
			e.writeLong(int64(i))
			return e.value(branch, inner, depth)
		}
		names = append(names, branch.name)
	}
	if !t.namesBranches() {
		return expected(strings.Join(names, " or "), value)
	}
	return expected(`{"TYPE": value} with one of the types `+strings.Join(names, ", "), value)
}

// record deletes the fields that it has encoded from value.
func (e *avroEncoder) record(t *avroType, value any, depth int) error {
	object, ok := value.(map[string]any)
	if !ok {
		return expected("an object", value)
	}
	for _, field := range t.fields {
		var err error
		if given, isGiven := object[field.name]; isGiven {
			err = e.value(field.typ, given, depth+1)
		} else {
			err = e.defaultOf(field)
		}
		if err != nil {
			return inField(field.name, err)
		}
		delete(object, field.name)
	}
	// A misspelled field that has a default would otherwise be dropped in silence.
	if len(object) > 0 {
		return inField(sortedNames(object)[0], errUnknownField)
	}
	return nil
}

func (e *avroEncoder) defaultOf(field *avroField) error {
	if field.encodedDefault == nil {
		return errMissingField
	}
	data, err := field.encodedDefault()
	if err != nil {
		return err
	}
	e.out = append(e.out, data...)
	return e.checkLimits(0)
}
