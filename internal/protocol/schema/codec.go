package schema

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/stelelog/stele/internal/base/kafka"
)

// Append encodes the struct that value points to in the flexible encoding (KIP-482) of the given version. It panics if
// the struct is not a valid schema. It accepts strings of any length, so a new record of a log needs [AppendRecord].
func Append(dst []byte, value any, version int16) []byte {
	w := writer{version: version}
	return w.encode(dst, value)
}

// ErrStringTooLong is returned for a record that Kafka could not read, because a string is above
// kafka.MaxStringBytes.
var ErrStringTooLong = errors.New("a string is longer than 32767 bytes")

// AppendRecord is Append for a record that Kafka must be able to read. The only error is ErrStringTooLong.
func AppendRecord(dst []byte, value any, version int16) ([]byte, error) {
	w := writer{version: version}
	return w.encodeRecord(dst, value)
}

// AppendLegacy is AppendRecord for the encoding before KIP-482: fixed-width lengths and no tagged fields.
func AppendLegacy(dst []byte, value any, version int16) ([]byte, error) {
	w := writer{version: version, legacy: true}
	return w.encodeRecord(dst, value)
}

// Decode reads the flexible encoding of the given version into the struct that value points to, and returns the bytes
// after it. The struct does not alias data. The error is a *MalformedError.
func Decode(data []byte, value any, version int16) (rest []byte, err error) {
	return (&reader{b: data}).decode(value, version)
}

// DecodeLegacy is Decode for the encoding before KIP-482: fixed-width lengths and no tagged fields.
func DecodeLegacy(data []byte, value any, version int16) (rest []byte, err error) {
	return (&reader{b: data, legacy: true}).decode(value, version)
}

func (r *reader) decode(value any, version int16) ([]byte, error) {
	v := reflect.ValueOf(value).Elem()
	readStruct(r, cachedPlan(v.Type()), v, version)
	return r.b[r.off:], r.err
}

var plans sync.Map // reflect.Type to *structPlan

func cachedPlan(t reflect.Type) *structPlan {
	p, ok := plans.Load(t)
	if !ok {
		p, _ = plans.LoadOrStore(t, planOf(t))
	}
	return p.(*structPlan)
}

// Tag is an encoded tagged field.
type Tag struct {
	Number uint32
	Value  []byte
}

// Tags holds a struct's unknown tagged fields, in ascending order.
type Tags []Tag

// Lookup returns the value of the field with the given number. A field that is present can be empty.
func (t Tags) Lookup(number uint32) (value []byte, present bool) {
	for _, tag := range t {
		if tag.Number == number {
			return tag.Value, true
		}
	}
	return nil, false
}

type kind uint8

const (
	kindBool kind = iota
	kindInt8
	kindInt16
	kindUint16
	kindInt32
	kindInt64
	kindFloat64
	kindString
	kindNullableString
	kindBytes
	kindUUID
	kindArray
	kindStruct
	kindNullableStruct
)

type fieldPlan struct {
	name     string
	index    int
	kind     kind
	since    int16
	until    int16
	tag      int // -1 when the field is not tagged
	nullable bool
	def      reflect.Value
	elem     *fieldPlan // element type of an array
	sub      *structPlan
}

// inVersion reports whether the field exists in a version.
func (f *fieldPlan) inVersion(version int16) bool { return f.since <= version && version <= f.until }

type structPlan struct {
	fields  []fieldPlan // untagged, in wire order
	tagged  []fieldPlan // sorted by tag
	unknown int         // index of the Tags field, -1 if there is none
	minSize int         // minimum encoded size in any version; bounds array lengths
}

var (
	uuidType = reflect.TypeFor[kafka.UUID]()
	tagsType = reflect.TypeFor[Tags]()
)

func planOf(t reflect.Type) *structPlan {
	p := &structPlan{unknown: -1, minSize: 1}
	for i := range t.NumField() {
		sf := t.Field(i)
		if sf.Type == tagsType {
			p.unknown = i
			continue
		}
		f := fieldPlan{name: sf.Name, index: i, tag: -1, until: math.MaxInt16}
		f.setKind(sf.Type)
		f.def = reflect.Zero(sf.Type)
		for option := range strings.SplitSeq(sf.Tag.Get("kafka"), ",") {
			key, value, _ := strings.Cut(option, "=")
			n, _ := strconv.Atoi(value)
			switch key {
			case "":
			case "since":
				f.since = int16(n)
			case "until":
				f.until = int16(n)
			case "tag":
				f.tag = n
			case "nullable":
				f.nullable = true
			case "default":
				f.def = reflect.New(sf.Type).Elem()
				if f.kind == kindBool {
					f.def.SetBool(value == "true")
				} else {
					f.def.SetInt(int64(n))
				}
			default:
				panic("codec: unknown option " + key + " of " + t.Name() + "." + sf.Name)
			}
		}
		if f.tag >= 0 {
			p.tagged = append(p.tagged, f)
			continue
		}
		p.fields = append(p.fields, f)
		if f.since == 0 && f.until == math.MaxInt16 {
			p.minSize += f.minSize()
		}
	}
	slices.SortFunc(p.tagged, func(a, b fieldPlan) int { return a.tag - b.tag })
	return p
}

func (f *fieldPlan) setKind(t reflect.Type) {
	switch {
	case t.Kind() == reflect.Array && t.ConvertibleTo(uuidType):
		f.kind = kindUUID
	case t.Kind() == reflect.Bool:
		f.kind = kindBool
	case t.Kind() == reflect.Int8:
		f.kind = kindInt8
	case t.Kind() == reflect.Int16:
		f.kind = kindInt16
	case t.Kind() == reflect.Uint16:
		f.kind = kindUint16
	case t.Kind() == reflect.Int32:
		f.kind = kindInt32
	case t.Kind() == reflect.Int64:
		f.kind = kindInt64
	case t.Kind() == reflect.Float64:
		f.kind = kindFloat64
	case t.Kind() == reflect.String:
		f.kind = kindString
	case t.Kind() == reflect.Pointer && t.Elem().Kind() == reflect.String:
		f.kind = kindNullableString
	case t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		f.kind = kindBytes
	case t.Kind() == reflect.Slice:
		f.kind = kindArray
		f.elem = &fieldPlan{name: f.name, tag: -1}
		f.elem.setKind(t.Elem())
	case t.Kind() == reflect.Pointer && t.Elem().Kind() == reflect.Struct:
		f.kind, f.sub = kindNullableStruct, planOf(t.Elem())
	case t.Kind() == reflect.Struct:
		f.kind = kindStruct
		f.sub = planOf(t)
	default:
		panic("codec: no codec for type " + t.String())
	}
}

func (f *fieldPlan) minSize() int {
	switch f.kind {
	case kindInt16, kindUint16:
		return 2
	case kindInt32:
		return 4
	case kindInt64, kindFloat64:
		return 8
	case kindUUID:
		return 16
	case kindStruct:
		return f.sub.minSize
	}
	return 1
}

// isDefault reports whether a tagged field may be omitted.
func (f *fieldPlan) isDefault(v reflect.Value) bool {
	switch f.kind {
	case kindArray, kindBytes:
		if f.nullable {
			return v.IsNil()
		}
		return v.Len() == 0
	case kindNullableString:
		return v.IsNil()
	case kindStruct, kindUUID:
		return v.IsZero()
	case kindNullableStruct:
		return false // Kafka's default is the empty struct, so it writes the null
	}
	return v.Equal(f.def)
}

// A writer holds the options and the outcome of one encoding.
type writer struct {
	version       int16
	legacy        bool
	stringTooLong bool
}

func (w *writer) encode(dst []byte, value any) []byte {
	v := reflect.ValueOf(value).Elem()
	return w.appendStruct(dst, cachedPlan(v.Type()), v)
}

func (w *writer) encodeRecord(dst []byte, value any) ([]byte, error) {
	dst = w.encode(dst, value)
	if w.stringTooLong {
		return nil, ErrStringTooLong
	}
	return dst, nil
}

func (w *writer) appendStruct(dst []byte, p *structPlan, v reflect.Value) []byte {
	for i := range p.fields {
		if f := &p.fields[i]; f.inVersion(w.version) {
			dst = w.appendField(dst, f, v.Field(f.index))
		}
	}
	if w.legacy {
		return dst
	}
	return w.appendTags(dst, p, v)
}

// appendTags appends the tagged fields that end a flexible struct, known and unknown ones in one ascending order.
func (w *writer) appendTags(dst []byte, p *structPlan, v reflect.Value) []byte {
	tags := make(Tags, 0, 4) // a constant capacity keeps the usual few tags off the heap
	if p.unknown >= 0 {
		tags = append(tags, v.Field(p.unknown).Interface().(Tags)...)
	}
	for i := range p.tagged {
		f := &p.tagged[i]
		if fv := v.Field(f.index); f.inVersion(w.version) && !f.isDefault(fv) {
			tags = append(tags, Tag{uint32(f.tag), w.appendField(nil, f, fv)})
		}
	}
	slices.SortStableFunc(tags, func(a, b Tag) int { return cmp.Compare(a.Number, b.Number) })
	dst = binary.AppendUvarint(dst, uint64(len(tags)))
	for _, t := range tags {
		dst = binary.AppendUvarint(dst, uint64(t.Number))
		dst = binary.AppendUvarint(dst, uint64(len(t.Value)))
		dst = append(dst, t.Value...)
	}
	return dst
}

// nullLength is the length of a null string, byte string or array.
const nullLength = -1

// appendLength appends the length or element count of f.
func (w *writer) appendLength(dst []byte, f *fieldPlan, n int) []byte {
	isString := f.kind == kindString || f.kind == kindNullableString
	if isString && n > kafka.MaxStringBytes {
		w.stringTooLong = true
	}
	switch {
	case !w.legacy:
		return binary.AppendUvarint(dst, uint64(n+1))
	case isString:
		return binary.BigEndian.AppendUint16(dst, uint16(n))
	default:
		return binary.BigEndian.AppendUint32(dst, uint32(n))
	}
}

func (w *writer) appendField(dst []byte, f *fieldPlan, v reflect.Value) []byte {
	switch f.kind {
	case kindBool:
		if v.Bool() {
			return append(dst, 1)
		}
		return append(dst, 0)
	case kindInt8:
		return append(dst, byte(v.Int()))
	case kindInt16:
		return binary.BigEndian.AppendUint16(dst, uint16(v.Int()))
	case kindUint16:
		return binary.BigEndian.AppendUint16(dst, uint16(v.Uint()))
	case kindInt32:
		return binary.BigEndian.AppendUint32(dst, uint32(v.Int()))
	case kindInt64:
		return binary.BigEndian.AppendUint64(dst, uint64(v.Int()))
	case kindFloat64:
		return binary.BigEndian.AppendUint64(dst, math.Float64bits(v.Float()))
	case kindString:
		dst = w.appendLength(dst, f, v.Len())
		return append(dst, v.String()...)
	case kindNullableString:
		if v.IsNil() {
			return w.appendLength(dst, f, nullLength)
		}
		dst = w.appendLength(dst, f, v.Elem().Len())
		return append(dst, v.Elem().String()...)
	case kindBytes:
		if f.nullable && v.IsNil() {
			return w.appendLength(dst, f, nullLength)
		}
		dst = w.appendLength(dst, f, v.Len())
		return append(dst, v.Bytes()...)
	case kindUUID:
		return append(dst, v.Bytes()...)
	case kindArray:
		if f.nullable && v.IsNil() {
			return w.appendLength(dst, f, nullLength)
		}
		dst = w.appendLength(dst, f, v.Len())
		for i := range v.Len() {
			dst = w.appendField(dst, f.elem, v.Index(i))
		}
		return dst
	case kindNullableStruct:
		if v.IsNil() && f.tag < 0 {
			return append(dst, 0xff) // the marker is an int8 here, and a varint in a tagged field
		} else if v.IsNil() {
			return append(dst, 0)
		}
		return w.appendStruct(append(dst, 1), f.sub, v.Elem())
	default:
		return w.appendStruct(dst, f.sub, v)
	}
}

// MalformedError reports invalid input. What names the field and Offset is the byte position.
type MalformedError struct {
	What   string
	Offset int
}

func (e *MalformedError) Error() string {
	return fmt.Sprintf("malformed record: %s at byte %d", e.What, e.Offset)
}

// reader decodes a byte slice. After the first error, all reads return zero values.
type reader struct {
	b      []byte
	off    int
	err    error
	legacy bool
}

func (r *reader) fail(what string) {
	if r.err == nil {
		r.err = &MalformedError{what, r.off}
	}
}

func (r *reader) left() int { return len(r.b) - r.off }

// take returns the next n bytes, or nil if the input is too short.
func (r *reader) take(n int, what string) []byte {
	if r.err != nil || n < 0 || n > r.left() {
		r.fail(what)
		return nil
	}
	out := r.b[r.off : r.off+n]
	r.off += n
	return out
}

func (r *reader) uvarint(what string) uint64 {
	if r.err != nil {
		return 0
	}
	v, n := binary.Uvarint(r.b[r.off:])
	if n <= 0 || v > math.MaxUint32 {
		r.fail(what)
		return 0
	}
	r.off += n
	return v
}

// length reads a length or element count and checks it against the remaining input. -1 means null.
func (r *reader) length(each int, f *fieldPlan) (n int) {
	what := f.name
	switch {
	case !r.legacy:
		n = int(r.uvarint(what)) - 1
	case f.kind == kindString || f.kind == kindNullableString:
		if b := r.take(2, what); b != nil {
			n = int(int16(binary.BigEndian.Uint16(b)))
		}
	default:
		if b := r.take(4, what); b != nil {
			n = int(int32(binary.BigEndian.Uint32(b)))
		}
	}
	if r.err == nil && n > r.left()/each {
		r.fail(what)
	}
	if r.err != nil {
		return 0
	}
	return n
}

func readStruct(r *reader, p *structPlan, v reflect.Value, version int16) {
	for i := range p.fields {
		f := &p.fields[i]
		if !f.inVersion(version) {
			v.Field(f.index).Set(f.def)
			continue
		}
		readField(r, f, v.Field(f.index), version)
		if r.err != nil {
			return
		}
	}
	for i := range p.tagged {
		v.Field(p.tagged[i].index).Set(p.tagged[i].def)
	}
	if r.legacy {
		return
	}
	count := int(r.uvarint("tag count"))
	if count > r.left()/2 {
		r.fail("tag count")
	}
	var unknown Tags
	last := int64(-1)
	for range count {
		number := r.uvarint("tag")
		if int64(number) <= last {
			r.fail("order of tags")
		}
		last = int64(number)
		size := int(r.uvarint("size of tag"))
		value := r.take(size, "value of tag")
		if r.err != nil {
			return
		}
		f := p.taggedField(int(number), version)
		if f == nil {
			unknown = append(unknown, Tag{uint32(number), slices.Clone(value)})
			continue
		}
		readTaggedField(r, f, v.Field(f.index), size, version)
		if r.err != nil {
			return
		}
	}
	if p.unknown >= 0 {
		v.Field(p.unknown).Set(reflect.ValueOf(unknown))
	}
}

// taggedField returns the field with a tag number, or nil if the version has none.
func (p *structPlan) taggedField(number int, version int16) *fieldPlan {
	for i := range p.tagged {
		if f := &p.tagged[i]; f.tag == number && f.inVersion(version) {
			return f
		}
	}
	return nil
}

// readTaggedField decodes the size bytes that r has just passed. The field must use all of them and no others.
func readTaggedField(r *reader, f *fieldPlan, v reflect.Value, size int, version int16) {
	input, end := r.b, r.off
	r.b, r.off = input[:end], end-size // a second reader would be allocated on the heap
	readField(r, f, v, version)
	if r.err == nil && r.left() > 0 {
		r.fail("bytes left over in " + f.name)
	}
	r.b, r.off = input, end
}

func readField(r *reader, f *fieldPlan, v reflect.Value, version int16) {
	switch f.kind {
	case kindBool:
		if b := r.take(1, f.name); b != nil {
			v.SetBool(b[0] != 0)
		}
	case kindInt8:
		if b := r.take(1, f.name); b != nil {
			v.SetInt(int64(int8(b[0])))
		}
	case kindInt16:
		if b := r.take(2, f.name); b != nil {
			v.SetInt(int64(int16(binary.BigEndian.Uint16(b))))
		}
	case kindUint16:
		if b := r.take(2, f.name); b != nil {
			v.SetUint(uint64(binary.BigEndian.Uint16(b)))
		}
	case kindInt32:
		if b := r.take(4, f.name); b != nil {
			v.SetInt(int64(int32(binary.BigEndian.Uint32(b))))
		}
	case kindInt64:
		if b := r.take(8, f.name); b != nil {
			v.SetInt(int64(binary.BigEndian.Uint64(b)))
		}
	case kindFloat64:
		if b := r.take(8, f.name); b != nil {
			v.SetFloat(math.Float64frombits(binary.BigEndian.Uint64(b)))
		}
	case kindUUID:
		if b := r.take(16, f.name); b != nil {
			copy(v.Bytes(), b)
		}
	case kindString:
		n := r.length(1, f)
		if n < 0 {
			r.fail(f.name + " must not be null")
			return
		}
		v.SetString(string(r.take(n, f.name)))
	case kindNullableString:
		n := r.length(1, f)
		if n < 0 {
			v.SetZero()
			return
		}
		v.Set(reflect.ValueOf(new(string(r.take(n, f.name)))))
	case kindBytes:
		n := r.length(1, f)
		if n < 0 {
			if !f.nullable {
				r.fail(f.name + " must not be null")
			}
			v.SetZero()
			return
		}
		v.SetBytes(append([]byte{}, r.take(n, f.name)...))
	case kindArray:
		n := r.length(f.elem.minSize(), f)
		if n < 0 {
			if !f.nullable {
				r.fail(f.name + " must not be null")
			}
			v.SetZero()
			return
		}
		v.Set(reflect.MakeSlice(v.Type(), n, n))
		for i := 0; i < n && r.err == nil; i++ {
			readField(r, f.elem, v.Index(i), version)
		}
	case kindNullableStruct:
		if v.SetZero(); f.tag < 0 && r.off < len(r.b) && int8(r.b[r.off]) < 0 {
			r.off++
		} else if r.uvarint(f.name) != 0 || f.tag < 0 {
			v.Set(reflect.New(v.Type().Elem()))
			readStruct(r, f.sub, v.Elem(), version)
		}
	default:
		readStruct(r, f.sub, v, version)
	}
}
