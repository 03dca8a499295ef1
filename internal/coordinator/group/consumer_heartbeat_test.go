package group

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

// steps runs script steps and returns the last ConsumerGroupHeartbeat response.
func (r *rig) steps(t *testing.T, lines ...string) (last *ConsumerHeartbeatReply) {
	t.Helper()
	r.onResponse = func(_ string, response Response) { last, _ = response.(*ConsumerHeartbeatReply) }
	for _, line := range lines {
		if _, err := r.step(parseStep(line)); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
	}
	return last
}

// The heartbeat interval is adjusted once so that members send a heartbeat just after another member's session expires.
func TestHeartbeatFollowsSessionExpiry(t *testing.T) {
	t.Parallel()
	r := newRig(Config{ConsumerSettings: consumerConfig(step{})})
	if got := r.steps(t, "topics T:2", "hb dead epoch=0 names=T", "hb m epoch=0 names=T", "at 39000",
		"hb m epoch=3"); got.Interval != 5*time.Second {
		t.Errorf("long before: %v", got.Interval)
	}
	early := r.steps(t, "at 44000", "hb m epoch=3").Interval
	r.advance(r.now.Add(early))
	if got := r.steps(t, "hb m epoch=3"); early > 1100*time.Millisecond || got.Interval != 5*time.Second ||
		partitionWords(got.Assignment) != "T:0@4,1@4" {
		t.Errorf("called after %v, and told %+v", early, got)
	}
}

// An invalid regular expression is reported before a member in an unknown state is fenced.
func TestBadRegexComesBeforeUnknownState(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.steps(t, "topics T:1", "hb m epoch=0 names=T")
	r.apply(Effects{Records: []Record{&ConsumerCurrentRecord{"g", "m", &ConsumerCurrentValue{Epoch: 2, State: 9}}}})
	for line, want := range map[string]error{
		"hb m epoch=2 regex=[": ErrInvalidRegularExpression, "hb m epoch=2": ErrFencedMemberEpoch,
	} {
		if got := r.steps(t, line); !errors.Is(got.Err, want) {
			t.Errorf("%s: %v, want %v", line, got.Err, want)
		}
	}
}

// A regular expression that compiles to a huge program is rejected, and a canceled resolution changes nothing.
func TestRegularExpressionsAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	if got := r.steps(t, "topics T:1", "hb m epoch=0 regex="+strings.Repeat("a{1000}", 200)); !errors.Is(got.Err,
		ErrInvalidRegularExpression) {
		t.Errorf("a huge one: %v", got.Err)
	}
	r.steps(t, "hb m epoch=0 regex=.*")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if fx := r.s.RegexesResolved(r.now, r.jobs[0](ctx).(*RegexResult)); fx.Records != nil {
		t.Errorf("a job that was cut off writes %s", describeConsumerRecord(fx.Records[0]))
	}
}

// Character classes that take seconds to case-fold are rejected before parsing.
func TestWideRegexIsRejected(t *testing.T) {
	t.Parallel()
	for _, wide := range []string{"B-\U0001E942", `B-\x{1E942}`, `\pL`} {
		if one, many := checkRegex("(?i)["+wide+"]"), checkRegex("(?i)["+strings.Repeat(wide, 2000)+"]"); one != nil ||
			!errors.Is(many, errRegexTooLarge) {
			t.Errorf("%s: once %v, often %v", wide, one, many)
		}
	}
}
