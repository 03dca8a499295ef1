package golden

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// currentMessages returns one line for each private encoding, tag, file and call. The tests of these packages keep their
// files equal to the code.
func currentMessages(t *testing.T) string {
	t.Helper()
	var all strings.Builder
	for _, name := range []string{"protocol/extension", "protocol/call", "metadata", "coordinator/share", "control/election"} {
		text, err := os.ReadFile(filepath.Join("../../../internal", name, "testdata/golden.txt"))
		if err != nil || len(text) == 0 {
			t.Fatalf("want the golden file of package %s, got %d bytes and %v", name, len(text), err)
		}
		all.Write(text)
	}
	return all.String()
}

// keepsMessage reports whether two lines are equal, apart from JSON members that only the current line has.
func keepsMessage(current, released string) bool {
	currentName, currentText, _ := strings.Cut(current, ": ")
	releasedName, releasedText, _ := strings.Cut(released, ": ")
	if currentName != releasedName || !strings.HasPrefix(releasedText, "{") {
		return current == released
	}
	var currentValue, releasedValue any
	if json.Unmarshal([]byte(currentText), &currentValue) != nil || json.Unmarshal([]byte(releasedText), &releasedValue) != nil {
		return false
	}
	return keepsMembers(currentValue, releasedValue)
}

// keepsMembers is keepsMessage for decoded JSON.
func keepsMembers(current, released any) bool {
	switch released := released.(type) {
	case map[string]any:
		object, isObject := current.(map[string]any)
		for name, member := range released {
			if kept, exists := object[name]; !exists || !keepsMembers(kept, member) {
				return false
			}
		}
		return isObject
	case []any:
		list, isList := current.([]any)
		return isList && slices.EqualFunc(list, released, keepsMembers)
	}
	return current == released
}

func TestThePrivateMessagesOfEveryVersionAreKept(t *testing.T) {
	t.Parallel()
	versions, err := filepath.Glob("testdata/messages/v*")
	if err != nil || len(versions) == 0 {
		t.Fatal("no golden messages", err)
	}
	current := slices.Collect(strings.Lines(currentMessages(t)))
	for _, version := range versions {
		text, err := os.ReadFile(version)
		if err != nil {
			t.Fatal(err)
		}
		for released := range strings.Lines(string(text)) {
			if !slices.ContainsFunc(current, func(line string) bool { return keepsMessage(line, released) }) {
				t.Errorf("this line of %s was changed or removed, want only additions (see package extension):\n%s", version, released)
			}
		}
	}
}

func TestAReleasedMessageMayOnlyGainMembers(t *testing.T) {
	t.Parallel()
	const object = `m: {"a":[{"b":1}]}`
	for _, c := range []struct {
		current, released string
		want              bool
	}{
		{`m: {"a":[{"b":1,"c":1}],"d":1}`, object, true},
		{`m: {"a":[{"c":1}]}`, object, false},
		{`m: {"a":[{"b":"1"}]}`, object, false},
		{`m: {"a":{"b":1}}`, object, false},
		{`n: {"a":[{"b":1}]}`, object, false},
		{"m: 01", "m: 01", true},
		{"m: 0100", "m: 01", false},
	} {
		if got := keepsMessage(c.current, c.released); got != c.want {
			t.Errorf("%s keeps %s: got %t, want %t", c.current, c.released, got, c.want)
		}
	}
}

// TestWriteMessages records the private messages of the version named by -update.
func TestWriteMessages(t *testing.T) {
	if *update == "" {
		t.Skip("-update=VERSION writes a version's messages")
	}
	target := filepath.Join("testdata", "messages", *update+".txt")
	if _, err := os.Stat(target); err == nil {
		t.Fatalf("%s is there: a version's messages are never written again", target)
	}
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(target, []byte(currentMessages(t)), 0o600); err != nil {
		t.Fatal(err)
	}
}
