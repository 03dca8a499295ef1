package harness

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// CodeBlock is a fenced code block of a Markdown page.
type CodeBlock struct{ Language, Text string }

var headingOrBlock = regexp.MustCompile("(?ms)^#+ ([^\n]*)$|^```(\\w*)\n(.*?)^```$")

// CodeBlocks returns the code blocks between a heading of the page and the next heading, or all of them if heading is
// empty. It fails the test if there are none.
func CodeBlocks(t testing.TB, page, heading string) (blocks []CodeBlock) {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	section := ""
	for _, m := range headingOrBlock.FindAllStringSubmatch(string(text), -1) {
		if strings.HasPrefix(m[0], "#") {
			section = m[1]
		} else if heading == "" || section == heading {
			blocks = append(blocks, CodeBlock{m[2], m[3]})
		}
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no code block below the heading %q", page, heading)
	}
	return blocks
}
