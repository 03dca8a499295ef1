package tier

import "testing"

func TestOnlyANewReleaseOfAReferencedObjectViolatesTheInvariant(t *testing.T) {
	a := Entry{Object: "a", End: 10, TrailerSize: 1}
	missing := missingEntry(offsetRange{0, 10})
	pending := []Deletion{{Object: "a", Due: 5}}
	for name, c := range map[string]struct {
		stored, next Manifest
		want         string
	}{
		"an expired object":    {Manifest{Entries: []Entry{a}}, Manifest{Pending: pending}, ""},
		"a referenced object":  {Manifest{Entries: []Entry{a}}, Manifest{Entries: []Entry{a}, Pending: pending}, "a"},
		"a referenced page":    {Manifest{}, Manifest{Pages: []Entry{a}, Pending: pending}, "a"},
		"an inherited mistake": {Manifest{Pending: pending}, Manifest{Entries: []Entry{a}, Pending: pending}, ""},
		"a shared object":      {Manifest{Entries: []Entry{a, a}}, Manifest{Entries: []Entry{a}, Pending: pending}, ""},
		"a placeholder": {
			Manifest{}, Manifest{Entries: []Entry{missing}, Pending: []Deletion{{Object: missing.Object}}}, "",
		},
	} {
		if got := releasedButReferenced(&c.stored, &c.next); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
