package desired

import (
	"bytes"
	"errors"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// reader converts YAML nodes to values. For an invalid node it records a problem and returns the zero value, so that
// one pass finds all problems. A nil node stands for an omitted key, and also gives the zero value.
type reader struct{ problems Problems }

var syntaxError = regexp.MustCompile(`(?s)^(?:yaml: )?(?:line (\d+): )?(.*)`)

// document returns the root of the only document in text, or nil if there is none.
func (r *reader) document(text []byte) *yaml.Node {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	var root *yaml.Node
	for {
		var document yaml.Node
		err := decoder.Decode(&document)
		switch {
		case errors.Is(err, io.EOF):
			return root
		case err != nil:
			parts := syntaxError.FindStringSubmatch(err.Error())
			line, _ := strconv.Atoi(parts[1]) // 0 if the library names no line
			r.problems.Add(line, `invalid YAML: %s; check the indentation, and write a lone * as "*"`, parts[2])
			return nil
		case isEmpty(document.Content[0]):
		case root != nil:
			r.problems.Add(document.Line, "a second YAML document starts here; merge it into the first")
		default:
			root = document.Content[0]
		}
	}
}

func isEmpty(node *yaml.Node) bool { return node == nil || node.Tag == "!!null" }

func resolveAlias(node *yaml.Node) *yaml.Node {
	if node.Kind == yaml.AliasNode {
		return node.Alias
	}
	return node
}

// entry is one key of a YAML mapping with its value.
type entry struct {
	key   string
	line  int
	value *yaml.Node
}

func (r *reader) entries(node *yaml.Node, what string) (entries []entry) {
	if isEmpty(node) {
		return nil
	}
	if node.Kind != yaml.MappingNode {
		r.problems.Add(node.Line, "%s must consist of `name: value` pairs", what)
		return nil
	}
	firstLines := map[string]int{}
	for pair := range slices.Chunk(node.Content, 2) {
		e := entry{resolveAlias(pair[0]).Value, pair[0].Line, resolveAlias(pair[1])}
		if firstLine, isRepeated := firstLines[e.key]; isRepeated {
			r.problems.Add(e.line, "%s already has %q in line %d", what, e.key, firstLine)
			continue
		}
		firstLines[e.key] = e.line
		entries = append(entries, e)
	}
	return entries
}

// fields returns the values of a mapping that may have only the given keys.
func (r *reader) fields(node *yaml.Node, what string, keys ...string) map[string]*yaml.Node {
	fields := map[string]*yaml.Node{}
	for _, e := range r.entries(node, what) {
		if !slices.Contains(keys, e.key) {
			r.problems.Add(e.line, "%s has the unknown key %q; its keys are %s", what, e.key, strings.Join(keys, ", "))
			continue
		}
		fields[e.key] = e.value
	}
	return fields
}

func (r *reader) list(node *yaml.Node, what string) (items []*yaml.Node) {
	if isEmpty(node) {
		return nil
	}
	if node.Kind != yaml.SequenceNode {
		r.problems.Add(node.Line, "%s must be a list, such as [a, b]", what)
		return nil
	}
	for _, item := range node.Content {
		items = append(items, resolveAlias(item))
	}
	return items
}

// text returns a single value as it is written. ok is false if the value is omitted or invalid.
func (r *reader) text(node *yaml.Node, what string) (text string, ok bool) {
	if node == nil {
		return "", false
	}
	if node.Kind != yaml.ScalarNode || isEmpty(node) {
		r.problems.Add(node.Line, "%s needs a single value; put the value in quotes if it has a comma", what)
		return "", false
	}
	return node.Value, true
}

// name is like text, for a value that must not be "".
func (r *reader) name(node *yaml.Node, what string) string {
	text, ok := r.text(node, what)
	if ok && text == "" {
		r.problems.Add(node.Line, "%s must not be empty", what)
	}
	return text
}

func (r *reader) count(node *yaml.Node, what string, limit int) int {
	text, ok := r.text(node, what)
	if !ok {
		return 0
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > limit {
		r.problems.Add(node.Line, "%s must be a whole number from 1 to %d, not %q", what, limit, text)
		return 0
	}
	return n
}

func (r *reader) boolean(node *yaml.Node, what string) bool {
	text, ok := r.text(node, what)
	if ok && text != "true" && text != "false" {
		r.problems.Add(node.Line, "%s must be true or false, not %q", what, text)
	}
	return text == "true"
}
