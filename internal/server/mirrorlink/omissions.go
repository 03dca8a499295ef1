package mirrorlink

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// namesPerOmission is how many topics or groups an omission names.
const namesPerOmission = 3

// omissions collects what the source has and a link does not copy by design. Unlike a problem, an omission needs no
// action while the source is in use, but an operator must know it before a failover. The zero value is empty.
type omissions struct {
	subjects map[omission]*omittedNames
	// overflows is set if there are more than maxProblems different omissions.
	overflows bool
}

// An omission applies to any number of subjects of one kind, such as "topic".
type omission struct{ kind, detail string }

type omittedNames struct {
	first []string
	count int
}

// add notes an omission. name is empty if the omission concerns the whole kind.
func (o *omissions) add(kind, name, format string, args ...any) {
	if o.subjects == nil {
		o.subjects = map[omission]*omittedNames{}
	}
	key := omission{kind, fmt.Sprintf(format, args...)}
	if o.subjects[key] == nil && len(o.subjects) >= maxProblems {
		o.overflows = true
		return
	}
	if o.subjects[key] == nil {
		o.subjects[key] = &omittedNames{}
	}
	names := o.subjects[key]
	names.count++
	if name != "" && len(names.first) < namesPerOmission {
		names.first = append(names.first, fmt.Sprintf("%.255s", name))
	}
}

// lines returns extension.MirrorSync.Omissions, such as "topics a, b, c and 2 more: Stele has no setting x".
func (o *omissions) lines() (lines []string) {
	for key, names := range o.subjects {
		subject := key.kind
		if len(names.first) > 0 {
			subject = humanize.Agree(names.count, key.kind, key.kind+"s") + " " + strings.Join(names.first, ", ")
		}
		if len(names.first) > 0 && names.count > len(names.first) {
			subject += fmt.Sprintf(" and %d more", names.count-len(names.first))
		}
		lines = append(lines, subject+": "+key.detail)
	}
	slices.Sort(lines)
	if o.overflows {
		lines = append(lines, fmt.Sprintf("there is more, but a link lists only %d kinds of omissions", maxProblems))
	}
	return lines
}

// noteOmissions adds the omissions that no step of copying comes across.
func (r *round) noteOmissions() {
	hasMirrors := false
	for topic, state := range r.image.TopicsOf(r.definition) {
		t := r.sourceOf(topic)
		if t == nil || !state.ReadOnly() {
			continue
		}
		hasMirrors = true
		first, _ := topic.Partition(0)
		if here, atSource := len(first.Replicas), int(t.replicationFactor()); here < atSource {
			r.omitted.add("topic", t.name, "the replication factor is %d at the source, and %d here", atSource, here)
		}
	}
	if !hasMirrors {
		return
	}
	explicit := newSelection(extension.MirrorSettings{Topics: cmp.Or(r.definition.Topics, ".*")})
	for _, t := range r.sorted {
		if explicit.hasTopic(t) && !r.selection.hasTopic(t) {
			r.omitted.add("topic", t.name, "a name that starts with two underscores is mirrored only if --topics matches it")
		}
	}
	for _, id := range r.copiedGroups().moved {
		r.omitted.add("group", id, "offsets that were committed or reset in this cluster no longer follow the source; to "+
			"undo that, stop the group here and run `stele group delete-offsets`")
	}
	if r.definition.Standby {
		r.omitted.add("super users, delegation tokens, broker settings and receivers of notifications", "", "each cluster has its own")
		return
	}
	if !r.definition.ACLs {
		r.omitted.add("ACLs", "", "they are copied only with --acls")
	}
	r.omitted.add("users, delegation tokens, quotas and broker settings", "", "this link does not copy them; set them up in this cluster")
}
