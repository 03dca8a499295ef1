package doctor

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
)

// identify gives each finding its ID. That stays the same from run to run while the finding concerns the same objects,
// and changes when it spreads to others or becomes critical, so that an acknowledgement never hides news.
func identify(found []Finding) {
	taken := map[string]bool{}
	for i := range found {
		f := &found[i]
		subject := f.subject
		if subject == "" {
			var topics []string
			for _, p := range f.Partitions {
				topics = append(topics, p.Topic)
			}
			subject = fmt.Sprintln(f.Severity, distinct(f.Nodes), distinct(topics), distinct(f.Groups))
		}
		hash := fnv.New32a()
		// Two findings of one check can concern the same objects, such as two directories of a broker.
		for f.ID == "" || taken[f.ID] {
			hash.Write([]byte(subject))
			f.ID = fmt.Sprintf("%s-%08x", f.Check, hash.Sum32())
		}
		taken[f.ID] = true
	}
}

// Acknowledged is a finding that an operator has accepted.
type Acknowledged struct {
	Finding
	Until time.Time `json:"until"`
}

// acknowledgements returns the end of each acknowledgement that is in force, by the ID of its finding.
func (s *snapshot) acknowledgements() map[string]time.Time {
	ends := map[string]time.Time{}
	for _, entry := range s.acknowledged {
		id, millis, _ := strings.Cut(entry, ":")
		// The controller does not parse the entries. A malformed entry acknowledges nothing.
		if until, err := strconv.ParseInt(millis, 10, 64); err == nil && time.UnixMilli(until).After(s.now) {
			ends[id] = time.UnixMilli(until).UTC()
		}
	}
	return ends
}

// setAside splits off the findings that are acknowledged.
func (s *snapshot) setAside(found []Finding) (open []Finding, accepted []Acknowledged) {
	ends := s.acknowledgements()
	open, accepted = []Finding{}, []Acknowledged{}
	for _, f := range found {
		// An operator who is about to stop a node needs the whole truth.
		if until, isAccepted := ends[f.ID]; isAccepted && !s.options.gate() {
			f.bound()
			accepted = append(accepted, Acknowledged{f, until})
		} else {
			open = append(open, f)
		}
	}
	return open, accepted
}

// Acknowledge accepts the current findings that names selects, each by its ID or its check, until the given time. A time in
// the past ends their acknowledgement. It returns those findings. It fails if a name selects none, and needs ALTER_CONFIGS
// on the cluster.
func Acknowledge(ctx context.Context, client *kgo.Client, o Options, names []string, until time.Time) ([]Finding, error) {
	s, err := collect(ctx, client, o)
	if err != nil {
		return nil, err
	}
	if !s.keepsAcknowledgements {
		return nil, errors.New("findings cannot be acknowledged: this needs DESCRIBE on the cluster, and brokers of a " +
			"version of Stele that keeps acknowledgements")
	}
	report, ends := s.diagnose(), s.acknowledgements()
	current := report.Findings
	for _, a := range report.Acknowledged {
		current = append(current, a.Finding)
	}
	var selected []Finding
	for _, name := range names {
		before := len(selected)
		for _, f := range current {
			if f.ID == name || f.Check == name {
				selected, ends[f.ID] = append(selected, f), until
			}
		}
		if len(selected) == before {
			return nil, fmt.Errorf("there is no finding %q now; `stele doctor` shows the check of each in brackets", name)
		}
	}
	var entries []string
	for _, id := range slices.Sorted(maps.Keys(ends)) {
		if ends[id].After(s.now) {
			entries = append(entries, fmt.Sprintf("%s:%d", id, ends[id].UnixMilli()))
		}
	}
	return selected, admin.SetAcknowledgements(ctx, client, entries)
}
