package document

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
)

// stored has the check value of CRC-32C, which is the checksum of the text 123456789.
const stored = `{"version":1,"crc32c":3808858755,"body":123456789}`

func TestDocumentKeepsItsStoredBytes(t *testing.T) {
	const want = 123456789
	if got := string(Encode(want)); got != stored {
		t.Errorf("encoded %s, want %s", got, stored)
	}
	var got int
	if err := Decode([]byte(stored), &got); err != nil || got != want {
		t.Errorf("decoded %d, %v; want %d", got, err, want)
	}
}

func TestEveryDamagedBitOfADocumentIsDetected(t *testing.T) {
	data := Encode(map[string]any{"object": "a", "offsets": []int{5, 9}})
	body := bytes.LastIndexByte(data, '{')
	for bit := range 8 * len(data) {
		damaged := slices.Clone(data)
		damaged[bit/8] ^= 1 << (bit % 8)
		if changesOnlyTheCaseOfAKey := bit/8 < body && bytes.EqualFold(damaged, data); changesOnlyTheCaseOfAKey {
			continue // the frame means the same
		}
		if err := Decode(damaged, new(any)); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: got %v, want ErrCorrupt", damaged, err)
		}
	}
}

func TestDocumentOfALaterLevelIsRejectedButNotCorrupt(t *testing.T) {
	for _, later := range []string{`{"version":9}`, `{"version":9,"crc32c":5,"body":123456789}`} {
		err := Decode([]byte(later), new(any))
		if err == nil || errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "format level 9") {
			t.Errorf("%s: got %v, want an error that names level 9 and is not ErrCorrupt", later, err)
		}
	}
}
