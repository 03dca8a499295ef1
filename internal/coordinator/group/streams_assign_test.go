package group

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func streamsTaskRange(subtopology string, n int32) (tasks []task) {
	for p := range n {
		tasks = append(tasks, task{subtopology, p})
	}
	return tasks
}

// Subtopology 0 is stateful and 1 is stateless. A member is "PROCESS [had=TASKS stored=TASKS tags=VALUES]".
func TestStreamsAssignorPreferences(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name                string
		stateful, stateless int32
		standbys            int
		members, want       string
	}{
		{"round robin", 4, 2, 0, "p; q", "0_0,0_2,1_0; 0_1,0_3,1_1"},
		{"stateless tasks even out the load", 1, 3, 0, "p; q", "0_0,1_0; 1_1,1_2"},
		{"processes are weighted by members", 6, 0, 0, "p; p; q", "0_0,0_4; 0_2,0_5; 0_1,0_3"},
		{"a new member takes only the surplus", 4, 0, 0, "p had=0_0,0_1,0_2,0_3; q", "0_0,0_1; 0_2,0_3"},
		{"only one share is rounded up", 4, 0, 0, "p had=0_0,0_1; q had=0_2,0_3; r", "0_0,0_1; 0_2; 0_3"},
		{"an exact share is not rounded up", 2, 0, 0, "p had=0_0,0_1; p; q; r", "0_0; -; 0_1; -"},
		{"tasks stay on their thread", 2, 0, 0, "p had=0_1; p had=0_0", "0_1; 0_0"},
		{"active before standby", 1, 0, 0, "p had=0_0s; q had=0_0", "-; 0_0"},
		{"standby before stored state", 1, 0, 0, "p stored=0_0; q had=0_0s", "-; 0_0"},
		{"warm-up counts as standby", 1, 0, 0, "p stored=0_0; q had=0_0w", "-; 0_0"},
		{"stored state before none", 1, 0, 0, "p; q stored=0_0", "-; 0_0"},
		{"no standby in the same process", 2, 0, 1, "p; p", "0_0; 0_1"},
		{"at most one replica per process", 1, 1, 5, "p; q; r", "0_0; 1_0,0_0s; 0_0s"},
		{"a standby stays", 1, 0, 1, "p had=0_0; q; r had=0_0s", "0_0; -; 0_0s"},
		{"a standby follows stored state", 1, 0, 1, "p had=0_0; q; r stored=0_0", "0_0; -; 0_0s"},
		{
			"kept standbys are placed first", 2, 0, 1, "p had=0_0; q had=0_1; r had=0_1s; s",
			"0_0; 0_1; 0_1s; 0_0s",
		},
		{"balance before state", 2, 0, 1, "p had=0_0; q had=0_1; r had=0_0s,0_1s; s", "0_0; 0_1; 0_0s; 0_1s"},
		{"zone before state", 1, 0, 1, "p had=0_0 tags=a; q had=0_0s tags=a; r tags=b", "0_0; -; 0_0s"},
		{"the most distinct tags", 1, 0, 1, "p tags=a,x; q tags=a,x; r tags=b,x; s tags=b,y", "0_0; -; -; 0_0s"},
		{"the lowest load", 1, 2, 1, "p had=0_0; q had=1_0; q; r had=1_1; r; r", "0_0; 1_0; -; 1_1; 0_0s; -"},
	} {
		members := convert(strings.Split(c.members, ";"), func(text string) taskAssignee {
			st := parseStep(text)
			return taskAssignee{
				st.verb, streamsList(st.str("tags", "")), streamsTasksOf(st.str("had", "")),
				convert(streamsList(st.str("stored", "")), streamsTaskOf),
			}
		})
		sets := assignTasks(members, streamsTaskRange("0", c.stateful), streamsTaskRange("1", c.stateless), c.standbys)
		got := strings.Join(convert(sets, func(s taskSet) string { return streamsTaskWords(s.lists(false)) }), "; ")
		if got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// The search for a standby's process is bounded, but finds its state, and reaches all processes in turn.
func TestStreamsStandbysInALargeGroup(t *testing.T) {
	t.Parallel()
	const n = 3 * standbyCandidates
	members := make([]taskAssignee, n)
	for i := range members {
		members[i].process = fmt.Sprint(i)
	}
	loads := convert(assignTasks(members, streamsTaskRange("0", n), nil, 2), func(s taskSet) int { return len(s) })
	if slices.Min(loads) < 2 || slices.Max(loads) > 4 {
		t.Errorf("loads %v, want about 3 each", loads)
	}
	members[n-1].previous = streamsTasksOf("0_0s")
	if sets := assignTasks(members, streamsTaskRange("0", 1), nil, 0); len(sets[n-1]) != 1 {
		t.Error("the standby was not promoted")
	}
	members[0].previous = streamsTasksOf("0_0")
	if sets := assignTasks(members, streamsTaskRange("0", 1), nil, 1); !sets[n-1].sameTasks(members[n-1].previous) {
		t.Error("the standby has moved")
	}
}
