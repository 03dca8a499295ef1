package rules

import (
	"os"
	"strings"
	"testing"
)

func TestEveryCheckLinksToItsExplanation(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile("../../../" + path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	if !strings.Contains(read("mkdocs.yml"), "site_url: "+DocsURL+"\n") {
		t.Errorf("want the site_url %s in mkdocs.yml", DocsURL)
	}
	const groupHeading = "## Findings of `stele group explain`"
	if !strings.Contains(read("docs/reference/consumer.md"), "\n"+groupHeading+"\n") {
		t.Errorf("want the heading %q, to which %s leads", groupHeading, groupFindingsURL)
	}
	for _, check := range Checks() {
		page, heading, _ := strings.Cut(strings.TrimPrefix(ExplanationURL(check), DocsURL), "/#")
		if !strings.Contains(read("docs/"+page+".md"), "\n### "+heading+"\n") {
			t.Errorf("want the heading %q in docs/%s.md", heading, page)
		}
	}
}
