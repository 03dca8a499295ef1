package command

import (
	"io"
	"strings"
	"testing"
)

func TestAChangeIsMadeOnlyOnceItIsConfirmed(t *testing.T) {
	t.Parallel()
	never := func() bool { return false }
	for name, c := range map[string]struct {
		confirm Confirmation
		answer  string // empty for a script
		want    string
	}{
		"answered with yes":       {Confirmation{}, "y", "preview change"},
		"answered with no":        {Confirmation{}, "n", "preview error"},
		"--yes in a terminal":     {Confirmation{Yes: true}, "n", "change"},
		"--dry-run with --yes":    {Confirmation{DryRun: true, Yes: true}, "y", "preview"},
		"nothing to do":           {Confirmation{NothingToDo: true}, "y", "preview"},
		"harmless":                {Confirmation{Needed: never}, "n", "change"},
		"harmless with --dry-run": {Confirmation{Needed: never, DryRun: true}, "", "preview"},
		"found to be harmless":    {Confirmation{foundHarmless: true}, "", "preview change"},
		"a script without flags":  {Confirmation{}, "", "preview error"},
		"a script with --yes":     {Confirmation{Yes: true}, "", "change"},
	} {
		e := &Env{In: strings.NewReader(c.answer), Out: io.Discard, Err: io.Discard}
		var steps []string
		err := e.runConfirmed(t.Context(), &c.confirm, c.answer != "", func() error {
			if c.confirm.Previewing {
				steps = append(steps, "preview")
			} else {
				steps = append(steps, "change")
			}
			return nil
		})
		if err != nil {
			steps = append(steps, "error")
		}
		if got := strings.Join(steps, " "); got != c.want {
			t.Errorf("%s: got the steps %q, want %q", name, got, c.want)
		}
	}
}

func TestOnlyYesConfirmsADeletion(t *testing.T) {
	for answer, confirms := range map[string]bool{"y\n": true, " Yes \n": true, "\n": false, "no\n": false, "": false} {
		e := &Env{In: strings.NewReader(answer), Err: io.Discard}
		if err := e.ask(t.Context(), "Delete?"); (err == nil) != confirms {
			t.Errorf("the answer %q gives the error %v, want it to confirm: %t", answer, err, confirms)
		}
	}
}
