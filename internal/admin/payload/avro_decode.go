package payload

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strconv"
	"unicode/utf8"
)

// maxSafeInteger is the largest integer that survives tools such as JavaScript and jq 1.6, which use 64-bit floats.
const maxSafeInteger = 1<<53 - 1

var errAvroTruncated = errors.New("the data ends too early")

func (c avroCodec) toJSON(data []byte) ([]byte, error) {
	d := avroDecoder{limits: c.limits, in: data, out: make([]byte, 0, 2*len(data))}
	if err := d.value(c.root, 0); err != nil {
		return nil, err
	}
	if len(d.in) > 0 {
		return nil, errors.New("bytes remain after the record")
	}
	return d.out, nil
}

// avroDecoder consumes Avro from in, and appends JSON to out. Nulls and records take no input, so a few bytes can
// describe a huge value. Every value has some output, so the limit on the output also limits the time.
type avroDecoder struct {
	limits  *limits
	in, out []byte
}

func (d *avroDecoder) value(t *avroType, depth int) error {
	if err := d.limits.check(len(d.out), depth); err != nil {
		return err
	}
	switch t.Type {
	case "null":
		d.out = append(d.out, "null"...)
		return nil
	case "boolean":
		return d.boolean()
	case "int", "long":
		return d.integer(t)
	case "float":
		return d.float(32)
	case "double":
		return d.float(64)
	case "string":
		return d.string()
	case "bytes", "fixed":
		return d.bytes(t)
	case "enum":
		return d.enum(t)
	case "array":
		return d.array(t, depth)
	case "map":
		return d.entries(t, depth)
	case "union":
		return d.union(t, depth)
	}
	return d.record(t, depth)
}

func (d *avroDecoder) readLong() (int64, error) {
	value, size := binary.Varint(d.in)
	if size == 0 {
		return 0, errAvroTruncated
	}
	if size < 0 {
		return 0, errors.New("a number has more than 64 bits")
	}
	d.in = d.in[size:]
	return value, nil
}

func (d *avroDecoder) readFixed(size int64) ([]byte, error) {
	if size < 0 {
		return nil, errors.New("a length is negative")
	}
	if size > int64(len(d.in)) {
		return nil, errAvroTruncated
	}
	data := d.in[:size]
	d.in = d.in[size:]
	return data, nil
}

func (d *avroDecoder) readBytes() ([]byte, error) {
	size, err := d.readLong()
	if err != nil {
		return nil, err
	}
	return d.readFixed(size)
}

// readIndex reads which of count symbols or branches follows.
func (d *avroDecoder) readIndex(count int) (int64, error) {
	index, err := d.readLong()
	if err == nil && (index < 0 || index >= int64(count)) {
		err = fmt.Errorf("the index %d is not in the schema", index)
	}
	return index, err
}

func (d *avroDecoder) boolean() error {
	data, err := d.readFixed(1)
	if err != nil {
		return err
	}
	if data[0] > 1 {
		return fmt.Errorf("the byte %d is not a boolean", data[0])
	}
	d.out = strconv.AppendBool(d.out, data[0] == 1)
	return nil
}

func (d *avroDecoder) integer(t *avroType) error {
	value, err := d.readLong()
	if err != nil {
		return err
	}
	if t.Type == "int" && value != int64(int32(value)) {
		return fmt.Errorf("%d is too large for an int", value)
	}
	if text, isTime := avroTimeOf(t.logical).format(value); isTime {
		d.out = appendString(d.out, text)
	} else if value > maxSafeInteger || value < -maxSafeInteger {
		d.out = appendString(d.out, strconv.FormatInt(value, 10))
	} else {
		d.out = strconv.AppendInt(d.out, value, 10)
	}
	return nil
}

func (d *avroDecoder) float(bits int) error {
	data, err := d.readFixed(int64(bits / 8))
	if err != nil {
		return err
	}
	value := float64(math.Float32frombits(binary.LittleEndian.Uint32(data)))
	if bits == 64 {
		value = math.Float64frombits(binary.LittleEndian.Uint64(data))
	}
	switch magnitude := math.Abs(value); {
	case math.IsNaN(value):
		d.out = appendString(d.out, "NaN")
	case math.IsInf(value, 1):
		d.out = appendString(d.out, "Infinity")
	case math.IsInf(value, -1):
		d.out = appendString(d.out, "-Infinity")
	case magnitude >= 1 && magnitude <= maxSafeInteger: // 'g' would print 1250000 as 1.25e+06
		d.out = strconv.AppendFloat(d.out, value, 'f', -1, bits)
	default:
		d.out = strconv.AppendFloat(d.out, value, 'g', -1, bits)
	}
	return nil
}

func (d *avroDecoder) string() error {
	text, err := d.readBytes()
	if err != nil {
		return err
	}
	if !utf8.Valid(text) {
		return errors.New("a string is not UTF-8")
	}
	d.out = appendString(d.out, text)
	return nil
}

func (d *avroDecoder) bytes(t *avroType) (err error) {
	var data []byte
	if t.Type == "fixed" {
		data, err = d.readFixed(int64(t.Size))
	} else {
		data, err = d.readBytes()
	}
	if err != nil {
		return err
	}
	switch t.logical {
	case "decimal":
		d.out, err = appendDecimal(d.out, data, int64(t.Scale))
	case "big-decimal":
		d.out, err = appendBigDecimal(d.out, data)
	case "uuid":
		d.out = fmt.Appendf(d.out, `"%x-%x-%x-%x-%x"`, data[:4], data[4:6], data[6:8], data[8:10], data[10:])
	case "duration":
		d.out = fmt.Appendf(d.out, `{"months":%d,"days":%d,"milliseconds":%d}`, binary.LittleEndian.Uint32(data),
			binary.LittleEndian.Uint32(data[4:]), binary.LittleEndian.Uint32(data[8:]))
	default:
		d.out = appendString(d.out, base64.StdEncoding.EncodeToString(data))
	}
	return err
}

func (d *avroDecoder) enum(t *avroType) error {
	index, err := d.readIndex(len(t.Symbols))
	if err != nil {
		return err
	}
	d.out = appendString(d.out, t.Symbols[index])
	return nil
}

// blocks calls item for each item of an array or a map, and puts commas and brackets around their output.
func (d *avroDecoder) blocks(opening, closing byte, item func(index int) error) error {
	d.out = append(d.out, opening)
	for index := 0; ; {
		count, err := d.readLong()
		if count < 0 { // the block's size in bytes follows, for readers that skip it
			count = -count
			_, err = d.readLong()
		}
		if err != nil {
			return err
		}
		if count == 0 {
			d.out = append(d.out, closing)
			return nil
		}
		for range count {
			if index > 0 {
				d.out = append(d.out, ',')
			}
			if err := item(index); err != nil {
				return err
			}
			index++
		}
	}
}

func (d *avroDecoder) array(t *avroType, depth int) error {
	return d.blocks('[', ']', func(index int) error {
		if err := d.value(t.element, depth+1); err != nil {
			return inItem(index, err)
		}
		return nil
	})
}

func (d *avroDecoder) entries(t *avroType, depth int) error {
	return d.blocks('{', '}', func(int) error {
		if err := d.string(); err != nil {
			return err
		}
		d.out = append(d.out, ':')
		return d.value(t.element, depth+1)
	})
}

func (d *avroDecoder) union(t *avroType, depth int) error {
	index, err := d.readIndex(len(t.branches))
	if err != nil {
		return err
	}
	branch := t.branches[index]
	if branch.Type == "null" || !t.namesBranches() {
		return d.value(branch, depth)
	}
	d.out = append(d.out, '{')
	err = d.field(branch.name, branch, depth)
	d.out = append(d.out, '}')
	return err
}

func (d *avroDecoder) record(t *avroType, depth int) error {
	d.out = append(d.out, '{')
	for i, field := range t.fields {
		if i > 0 {
			d.out = append(d.out, ',')
		}
		if err := d.field(field.name, field.typ, depth); err != nil {
			return err
		}
	}
	d.out = append(d.out, '}')
	return nil
}

func (d *avroDecoder) field(name string, t *avroType, depth int) error {
	d.out = appendString(d.out, name)
	d.out = append(d.out, ':')
	if err := d.value(t, depth+1); err != nil {
		return inField(name, err)
	}
	return nil
}
