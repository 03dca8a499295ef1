package wire

import "github.com/twmb/franz-go/pkg/kbin"

// fieldReader reads message fields in the flexible or non-flexible encoding. After an error, Ok returns false and
// results are meaningless.
type fieldReader struct {
	kbin.Reader
	flexible bool
	null     bool // an invalid null or length was read
}

// Ok reports whether all reads so far succeeded.
func (r *fieldReader) Ok() bool { return !r.null && r.Reader.Ok() }

// length reads a string, bytes or array length, or -1 for null. A length beyond the remaining input fails the reader.
func (r *fieldReader) length(wide bool) int {
	var n int
	switch {
	case r.flexible:
		n = int(r.Uvarint()) - 1
	case wide:
		n = int(r.Int32())
	default:
		n = int(r.Int16())
	}
	if !r.Reader.Ok() {
		return -1
	}
	if n < -1 || n > len(r.Src) {
		r.null = true
		return -1
	}
	return n
}

// count reads the length of a non-nullable array whose elements take at least size bytes.
func (r *fieldReader) count(size int) int {
	n := r.length(true)
	if n < 0 || n*size > len(r.Src) {
		r.null = true
		return 0
	}
	return n
}

// str reads a non-nullable string. The result aliases the message.
func (r *fieldReader) str() []byte {
	s, ok := r.nullableString()
	if !ok {
		r.null = true
	}
	return s
}

func (r *fieldReader) nullableString() ([]byte, bool) {
	n := r.length(false)
	if n < 0 {
		return nil, false
	}
	return r.Span(n), true
}

// nullableBytes reads a bytes field, or nil for null. The result aliases the message and has no spare capacity.
func (r *fieldReader) nullableBytes() []byte {
	n := r.length(true)
	if n < 0 {
		return nil
	}
	b := r.Span(n)
	return b[:n:n]
}

// tags skips the tagged fields of a flexible version.
func (r *fieldReader) tags() {
	if r.flexible {
		skipTags(&r.Reader)
	}
}

// whole fails the reader of a tagged field if unread bytes remain.
func (r *fieldReader) whole() {
	if len(r.Src) > 0 {
		r.null = true
	}
}

// eachTag calls field for each tagged field of a flexible version, with a reader over its bytes.
func (r *fieldReader) eachTag(field func(tag uint32, v *fieldReader)) {
	if !r.flexible {
		return
	}
	for n := r.Uvarint(); n > 0 && r.Ok(); n-- {
		tag, size := r.Uvarint(), r.Uvarint()
		v := fieldReader{Reader: kbin.Reader{Src: r.Span(int(size))}, flexible: true}
		if !r.Ok() {
			return
		}
		field(tag, &v)
		if !v.Ok() {
			r.null = true
		}
	}
}

// end returns an error if any read failed. Like Kafka, it ignores trailing bytes.
func (r *fieldReader) end(what string) error {
	if !r.Ok() {
		return malformed(what + " request is truncated")
	}
	return nil
}

// reuseSlice returns an empty slice with capacity for n elements, reusing s if possible. Old elements are not cleared,
// so that their nested slices can be reused too.
func reuseSlice[T any](s []T, n int) []T {
	if cap(s) >= n {
		return s[:0]
	}
	return make([]T, 0, n)
}
