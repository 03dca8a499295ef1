package wire

import (
	"encoding/binary"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const checkedBytes = 16 << 10

var scratch = sync.Pool{New: func() any { return new([]byte) }}

// CheckCounts returns ErrMalformed if body has a null or negative length for a non-nullable collection, which kmsg
// decodes as empty. It re-encodes req and inspects the first difference. Requests over 16 KiB are not checked, to save
// memory.
func CheckCounts(req kmsg.Request, body []byte) error {
	if len(body) > checkedBytes {
		return nil
	}
	buf := scratch.Get().(*[]byte)
	if cap(*buf) < len(body) {
		*buf = make([]byte, 0, len(body))
	}
	again := req.AppendTo((*buf)[:0])
	defer func() {
		*buf = again
		scratch.Put(buf)
	}()
	at := 0
	for at < len(again) && at < len(body) && again[at] == body[at] {
		at++
	}
	if at == len(again) || at == len(body) {
		return nil
	}
	if req.IsFlexible() {
		// A compact length is 1 for empty and 0 for null. A negative length takes five bytes.
		if again[at] != 1 {
			return nil
		}
		if n, size := binary.Uvarint(body[at:]); n == 0 || (size == 5 && int32(uint32(n))-1 < 0) {
			return malformed(kmsg.NameForKey(req.Key()) + " has a collection with a null or negative length")
		}
		return nil
	}
	if at+4 <= len(again) && at+4 <= len(body) && binary.BigEndian.Uint32(again[at:]) == 0 && body[at] >= 0x80 {
		return malformed(kmsg.NameForKey(req.Key()) + " has a collection with a null or negative length")
	}
	return nil
}
