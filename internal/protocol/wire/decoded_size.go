package wire

import (
	"bytes"
	"reflect"
	"sync"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kmsg has no limit on what it allocates. An array element of 5 bytes with an unknown tagged field becomes a struct and a
// map of 500 bytes, so a response of 100 MB can decode to 10 GB. DecodedSize walks a response first.

// Upper estimates of kmsg's allocations, in bytes.
const (
	tagMapBytes   = 400 // the map of a struct's unknown tagged fields
	tagEntryBytes = 200 // an entry, with its share of the smaller maps that the growing map leaves behind
	stringBytes   = 24  // the header of a nullable string, and rounding
	// knownTagFactor is for each byte of a tagged field that kmsg decodes, such as the NodeEndpoints of a Fetch response.
	knownTagFactor = 150
)

// maxKnownTag is above the number of every tagged field that Kafka defines.
const maxKnownTag = 64

// DecodedSize returns an upper estimate of the bytes that resp.ReadFrom(body) would allocate. resp must be of package
// kmsg and have its version set. It returns ErrMalformed if body is truncated.
func DecodedSize(resp kmsg.Response, body []byte) (int64, error) {
	m := measurer{fieldReader: fieldReader{Reader: kbin.Reader{Src: body}, flexible: resp.IsFlexible()}}
	m.skip(layoutOf(resp))
	if !m.Ok() {
		return 0, malformed(kmsg.NameForKey(resp.Key()) + " response is truncated")
	}
	return m.bytes + m.bytes/4, nil // the allocator rounds sizes up
}

// A layout says how one value is encoded in one version of a response.
type layout struct {
	kind layoutKind
	// size is the encoded size of a fixedValue, and the memory of one element of an arrayValue or a nullableStruct.
	size int
	// parts has the untagged fields of a structValue, or the element of an arrayValue or a nullableStruct.
	parts []*layout
}

type layoutKind int8

const (
	fixedValue layoutKind = iota
	stringValue
	bytesValue
	arrayValue
	structValue
	nullableStruct
)

// measurer skips values, and adds up the memory of their decoded form.
type measurer struct {
	fieldReader
	bytes int64
}

func (m *measurer) skip(l *layout) {
	switch l.kind {
	case fixedValue:
		m.Span(l.size)
	case stringValue:
		if text, present := m.nullableString(); present {
			m.bytes += stringBytes + int64(len(text))
		}
	case bytesValue:
		m.nullableBytes() // the decoded field refers to the response
	case arrayValue:
		for count := m.length(true); count > 0 && m.Ok(); count-- {
			m.bytes += int64(l.size)
			m.skip(l.parts[0])
		}
	case nullableStruct:
		if isNull := m.Int8() == -1; !isNull {
			m.bytes += int64(l.size)
			m.skip(l.parts[0])
		}
	case structValue:
		for _, field := range l.parts {
			m.skip(field)
		}
		m.skipTags()
	}
}

func (m *measurer) skipTags() {
	if !m.flexible {
		return
	}
	count := m.Uvarint()
	if count > 0 {
		m.bytes += tagMapBytes
	}
	for ; count > 0 && m.Ok(); count-- {
		tag := m.Uvarint()
		value := m.Span(int(m.Uvarint()))
		m.bytes += tagEntryBytes
		if tag < maxKnownTag {
			m.bytes += knownTagFactor * int64(len(value))
		}
	}
}

// layouts caches the results of layoutOf, by API key and version.
var layouts sync.Map

// layoutOf returns the layout of a response in its version.
//
// The fields of kmsg's structs are in wire order, but only its code knows which of them a version has, and which are tagged.
// So layoutOf changes one field at a time, and looks at what that does to the encoding. Unlike a table, this cannot
// disagree with kmsg after an upgrade.
func layoutOf(resp kmsg.Response) *layout {
	key := [2]int16{resp.Key(), resp.GetVersion()}
	if known, cached := layouts.Load(key); cached {
		return known.(*layout)
	}
	sample := kmsg.ResponseForKey(resp.Key())
	sample.SetVersion(resp.GetVersion())
	found := layoutProbe{sample}.ofFields(reflect.ValueOf(sample).Elem(), 1) // field 0 is the version
	layouts.Store(key, found)
	return found
}

// layoutProbe finds the layouts of the values in a sample response. It leaves each value as it was.
type layoutProbe struct{ sample kmsg.Response }

// growth returns by how many bytes the encoding grows if v is set to value, and whether the encoding changes at all.
func (p layoutProbe) growth(v, value reflect.Value) (added int, changes bool) {
	before := p.sample.AppendTo(nil)
	original := reflect.ValueOf(v.Interface())
	v.Set(value)
	after := p.sample.AppendTo(nil)
	v.Set(original)
	return len(after) - len(before), !bytes.Equal(before, after)
}

// of returns the layout of v, which has its default value. It returns nil if the version lacks v or has it as a tagged
// field. A tagged field is omitted while it has its default, so its first change also adds its number and its size.
func (p layoutProbe) of(v reflect.Value) *layout {
	switch t := v.Type(); {
	case t == reflect.TypeFor[kmsg.Tags]():
		return nil
	case t == reflect.TypeFor[string]():
		return p.ifGrowsBy(1, v, reflect.ValueOf(v.String()+"x"), &layout{kind: stringValue})
	case t == reflect.TypeFor[*string]():
		return p.ifGrowsBy(1, v, reflect.ValueOf(new("x")), &layout{kind: stringValue})
	case t == reflect.TypeFor[[]byte]():
		return p.ifGrowsBy(1, v, reflect.ValueOf([]byte{0}), &layout{kind: bytesValue})
	case t.Kind() == reflect.Slice:
		return p.ofArray(v)
	case t.Kind() == reflect.Pointer:
		return p.ofNullableStruct(v)
	case t.Kind() == reflect.Struct:
		if l := p.ofFields(v, 0); len(l.parts) > 0 {
			return l
		}
		return nil
	}
	return p.ifGrowsBy(0, v, otherThan(v), &layout{kind: fixedValue, size: int(v.Type().Size())})
}

func (p layoutProbe) ifGrowsBy(expected int, v, value reflect.Value, l *layout) *layout {
	if added, changes := p.growth(v, value); changes && added == expected {
		return l
	}
	return nil
}

func (p layoutProbe) ofFields(v reflect.Value, first int) *layout {
	l := &layout{kind: structValue}
	for i := first; i < v.NumField(); i++ {
		if field := p.of(v.Field(i)); field != nil {
			l.parts = append(l.parts, field)
		}
	}
	return l
}

func (p layoutProbe) ofArray(v reflect.Value) *layout {
	element := newDefault(v.Type().Elem()).Elem()
	one := reflect.Append(v, element)
	forOne, changes := p.growth(v, one)
	forTwo, _ := p.growth(v, reflect.Append(v, element, element))
	if !changes || forTwo != 2*forOne {
		return nil
	}
	v.Set(one)
	defer v.SetZero()
	return &layout{kind: arrayValue, size: int(element.Type().Size()), parts: []*layout{p.of(v.Index(0))}}
}

// ofNullableStruct relies on no response having a nullable struct as a tagged field, which a test checks.
func (p layoutProbe) ofNullableStruct(v reflect.Value) *layout {
	present := newDefault(v.Type().Elem())
	if _, changes := p.growth(v, present); !changes {
		return nil
	}
	v.Set(present)
	defer v.SetZero()
	return &layout{kind: nullableStruct, size: int(v.Type().Elem().Size()), parts: []*layout{p.ofFields(v.Elem(), 0)}}
}

// newDefault returns a pointer to a value with kmsg's defaults.
func newDefault(t reflect.Type) reflect.Value {
	pointer := reflect.New(t)
	if message, hasDefaults := pointer.Interface().(interface{ Default() }); hasDefaults {
		message.Default()
	}
	return pointer
}

// otherThan returns another value of the type of v, which is a number, a boolean or a UUID.
func otherThan(v reflect.Value) reflect.Value {
	other := reflect.New(v.Type()).Elem()
	switch {
	case !v.IsZero():
	case v.Kind() == reflect.Bool:
		other.SetBool(true)
	case v.Kind() == reflect.Array:
		other.Index(0).SetUint(1)
	default:
		other.Set(reflect.ValueOf(1).Convert(v.Type()))
	}
	return other
}
