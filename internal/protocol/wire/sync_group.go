package wire

import "github.com/twmb/franz-go/pkg/kbin"

// SyncGroupWithoutTags strips tagged fields from a SyncGroup body in place, or returns ErrMalformed. SyncGroup defines
// no tags, and kmsg would allocate a map for each tagged assignment, multiplying the memory of a large request.
func SyncGroupWithoutTags(version int16, body []byte) ([]byte, error) {
	r := fieldReader{Reader: kbin.Reader{Src: body}, flexible: version >= 4}
	kept, from := 0, 0 // body[:kept] is output; body[from:] is not yet moved
	strip := func() {
		if !r.flexible {
			return
		}
		at := len(body) - len(r.Src)
		skipTags(&r.Reader)
		if end := len(body) - len(r.Src); r.Ok() && end > at+1 {
			kept += copy(body[kept:], body[from:at])
			body[kept] = 0
			kept, from = kept+1, end
		}
	}
	r.str()
	r.Int32()
	r.str()
	if version >= 3 {
		r.nullableString()
	}
	if version >= 5 {
		r.nullableString()
		r.nullableString()
	}
	for range r.count(2) {
		r.str()
		r.nullableBytes()
		if strip(); !r.Ok() {
			break
		}
	}
	if strip(); !r.Ok() {
		return nil, malformed("SyncGroup request is truncated")
	}
	if from == 0 {
		return body, nil
	}
	kept += copy(body[kept:], body[from:])
	return body[:kept], nil
}
