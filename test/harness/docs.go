package harness

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// CodeBlock is a fenced code block of a Markdown page.
type CodeBlock struct{ Heading, Language, Text string }

// Commands returns what a reader types: all of a shell script, or the lines of a session that begin with "$ ".
func (b CodeBlock) Commands() (script string) {
	if b.Language == "sh" {
		return b.Text
	}
	for line := range strings.Lines(b.Text) {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			script += command
		}
	}
	return script
}

var headingOrBlock = regexp.MustCompile("(?ms)^#+ ([^\n]*)$|^```(\\w*)\n(.*?)^```$")

// CodeBlocks returns the code blocks between a heading of the page and the next heading, or all of them if heading is
// empty. It fails the test if there are none.
func CodeBlocks(t testing.TB, page, heading string) (blocks []CodeBlock) {
	t.Helper()
	for _, block := range AllCodeBlocks(t, page) {
		if heading == "" || block.Heading == heading {
			blocks = append(blocks, block)
		}
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no code block below the heading %q", page, heading)
	}
	return blocks
}

// AllCodeBlocks returns the code blocks of a page, which may have none.
func AllCodeBlocks(t testing.TB, page string) (blocks []CodeBlock) {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	section := ""
	for _, m := range headingOrBlock.FindAllStringSubmatch(string(text), -1) {
		if strings.HasPrefix(m[0], "#") {
			section = m[1]
		} else {
			blocks = append(blocks, CodeBlock{section, m[2], m[3]})
		}
	}
	return blocks
}
