package main

import (
	"os/exec"
	"slices"
	"testing"
)

func TestTheRuntimeIsEditedOnlyForOneMinorVersionOfGo(t *testing.T) {
	for goVersion, want := range map[string]bool{
		editedGo + ".0":                      true,
		editedGo + ".12":                     true,
		editedGo + "rc1":                     true,
		editedGo + ".1 X:nocoverageredesign": true,
		editedGo + ".1-X:jsonv2":             true,
		editedGo + "0.1":                     false,
		"go1.25.3":                           false,
		"go1.99.0":                           false,
		"devel " + editedGo + "-0123abc":     false,
		"":                                   false,
	} {
		if got := editsFit(goVersion); got != want {
			t.Errorf("the edits fit %q: %t, want %t", goVersion, got, want)
		}
	}
}

func TestTracesAreComparedOnlyWithAnEditedRuntime(t *testing.T) {
	inherited := []string{"SEEDS=3", "REPLAYS=2", "STELE_SIM_REPLAY=1"}
	for replay, want := range map[bool][]string{
		true:  {"CGO_ENABLED=0", "REPLAYS=2", "SEEDS=3", "STELE_SIM_REPLAY=1"},
		false: {"CGO_ENABLED=0", "REPLAYS=0", "SEEDS=3"},
	} {
		cmd := exec.Cmd{Env: environment(inherited, replay)}
		got := cmd.Environ() // the last value of each variable
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("with an edited runtime: %t, the environment is %q, want %q", replay, got, want)
		}
	}
}
