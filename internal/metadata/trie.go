package metadata

import (
	"slices"
	"strings"
)

// trie is a persistent radix tree. Unlike in a Map, the cost of a lookup depends only on the length of the key, and one
// lookup finds all prefixes of a key. Nodes are never changed. A nil trie is empty.
type trie[V any] struct {
	label    string // the part of the key after the parent's
	value    V
	hasValue bool
	edges    string // the first byte of each child's label
	children []*trie[V]
}

// visitPrefixes calls visit with the value of every key that is a prefix of key, shortest first. exact is true for key
// itself. It does not allocate.
func (t *trie[V]) visitPrefixes(key []byte, visit func(value V, exact bool)) {
	for t != nil && len(key) >= len(t.label) && string(key[:len(t.label)]) == t.label {
		key = key[len(t.label):]
		if t.hasValue {
			visit(t.value, len(key) == 0)
		}
		if len(key) == 0 {
			return
		}
		t = t.child(key[0])
	}
}

// visitUnder calls visit with the value of every key that starts with prefix, until visit returns false.
func (t *trie[V]) visitUnder(prefix string, visit func(V) bool) bool {
	if t == nil {
		return true
	}
	if rest, ok := strings.CutPrefix(prefix, t.label); ok && rest != "" {
		return t.child(rest[0]).visitUnder(rest, visit)
	}
	if !strings.HasPrefix(t.label, prefix) {
		return true
	}
	if t.hasValue && !visit(t.value) {
		return false
	}
	for _, child := range t.children {
		if !child.visitUnder("", visit) {
			return false
		}
	}
	return true
}

func (t *trie[V]) child(first byte) *trie[V] {
	if i := strings.IndexByte(t.edges, first); i >= 0 {
		return t.children[i]
	}
	return nil
}

// update returns a trie in which key has the value that change returns, or no value if keep is false. change receives
// the current value, or the zero value. Only the path to key is copied.
func (t *trie[V]) update(key string, change func(old V) (value V, keep bool)) *trie[V] {
	if t == nil {
		t = &trie[V]{label: strings.Clone(key)}
	}
	common := 0
	for common < min(len(key), len(t.label)) && key[common] == t.label[common] {
		common++
	}
	n := *t
	if common < len(t.label) {
		tail := *t
		tail.label = t.label[common:]
		n = trie[V]{label: t.label[:common], edges: tail.label[:1], children: []*trie[V]{&tail}}
	}
	if rest := key[common:]; rest != "" {
		n.setChild(rest[0], n.child(rest[0]).update(rest, change))
	} else {
		n.value, n.hasValue = change(n.value)
		if !n.hasValue {
			n.value = *new(V)
		}
	}
	switch {
	case n.hasValue || len(n.children) > 1:
		return &n
	case len(n.children) == 0:
		return nil
	}
	merged := *n.children[0]
	merged.label = n.label + merged.label
	return &merged
}

// setChild replaces, adds or, if child is nil, removes a child. t must be an unshared copy.
func (t *trie[V]) setChild(first byte, child *trie[V]) {
	switch i := strings.IndexByte(t.edges, first); {
	case i >= 0 && child != nil:
		t.children = slices.Clone(t.children)
		t.children[i] = child
	case i >= 0:
		t.edges, t.children = t.edges[:i]+t.edges[i+1:], slices.Concat(t.children[:i], t.children[i+1:])
	case child != nil:
		t.edges, t.children = t.edges+child.label[:1], append(slices.Clip(t.children), child)
	}
}
