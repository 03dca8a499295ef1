package cli

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/test/harness"
)

func TestCompletionOffersNoNameThatAShellWouldInterpret(t *testing.T) {
	t.Parallel()
	n := startWithGroups(t)
	client := kadm.NewClient(harness.Client(t, n))
	var offsets kadm.Offsets
	offsets.AddOffset("t", 0, 0, -1)
	for _, group := range []string{"billing.v2", "a`id`", "a$(id)", "a;id", "a b", "a\nb", "a*", "~", "--yes"} {
		must(t, client.CommitAllOffsets(t.Context(), group, offsets))
	}
	var out, errOut strings.Builder
	args := []string{"__complete", "group", "describe", "-b", n.Addr("PLAINTEXT").String(), ""}
	execute(t.Context(), args, strings.NewReader(""), &out, &errOut)
	if got := out.String(); !strings.Contains(got, "billing.v2\n") || strings.ContainsAny(got, "`$; *~-") {
		t.Errorf("the shell is offered %q, want only plain names such as billing.v2", got)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
