package log

import "testing"

func TestSmallTopicsAreNotNamedForTheWritesOfOtherProcesses(t *testing.T) {
	t.Parallel()
	if topics, other := AttributeGrowth([]TopicGrowth{{"tiny", 10}}, 1e6); len(topics) != 0 || other != 1e6-10 {
		t.Errorf("other processes write: %v, %v", topics, other)
	}
	if topics, other := AttributeGrowth([]TopicGrowth{{"big", 9e5}, {"tiny", 10}}, 1e6); len(topics) != 2 ||
		other != 0 {
		t.Errorf("topics grow: %v, %v", topics, other)
	}
}
