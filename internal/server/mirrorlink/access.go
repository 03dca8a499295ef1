package mirrorlink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// accessPair has the access of both clusters.
type accessPair struct{ source, here extension.Access }

// syncAccess makes the users, ACLs, quotas and applications of a standby equal to those of its source. The controller compares them,
// because it knows which principals are local.
func (r *round) syncAccess(ctx context.Context) {
	if !r.definition.Standby || r.state != extension.MirrorFollowing || r.sourceHasLostAllTopics() {
		return
	}
	atSource, err := r.readAccess(ctx)
	if err != nil {
		r.problem("access", "", err.Error())
		return
	}
	seen := accessPair{atSource, r.image.Access()}
	if reflect.DeepEqual(seen, r.equalAccess) {
		return
	}
	problems := len(r.problems)
	r.report(ctx, "access", extension.MirrorReport{Access: &atSource})
	r.refreshImage()
	// A report that has changed something may have left more for the next one.
	if len(r.problems) == problems && reflect.DeepEqual(seen.here, r.image.Access()) {
		r.equalAccess = seen
	}
}

// sourceHasLostAllTopics reports whether the link has mirrors, and the source has the topic of none. The source was then probably
// rebuilt with empty disks, and has no users either. Copying that would lock the applications out of the only copy of their records.
func (r *round) sourceHasLostAllTopics() (hasMirrors bool) {
	for topic := range r.image.TopicsOf(r.definition) {
		// A restore may give a topic another ID.
		if r.topics[topic.Name] != nil {
			return false
		}
		hasMirrors = true
	}
	if hasMirrors {
		r.omitted.add("users and ACLs", "", "not copied while the source has none of the mirrored topics")
	}
	return hasMirrors
}

func (r *round) readAccess(ctx context.Context) (extension.Access, error) {
	resp, err := request[*kmsg.DescribeClusterResponse](ctx, r.source, r.source.current, call.Access.Request(call.None{}))
	if err != nil {
		return extension.Access{}, err
	}
	access, err := call.Access.Result(resp)
	switch {
	case errors.Is(err, kerr.ClusterAuthorizationFailed):
		err = fmt.Errorf("the source does not let the link read its users; run `stele mirror update %s --source-command-config FILE` "+
			"with the file of the source's administrator", r.definition.Name)
	case errors.Is(err, call.ErrNeedsStele), errors.Is(err, kerr.UnsupportedVersion):
		err = fmt.Errorf("the source is Apache Kafka or Stele 0.1.0, and cannot give its users to a standby; upgrade it, or run "+
			"`stele mirror update %s --standby=false --acls`", r.definition.Name)
	}
	return access, err
}

// accessEvent returns the same event for a copied password or quota as a client's request causes.
func accessEvent(note extension.MirrorNote) events.Entry {
	info := events.AccessInfo{User: note.User}
	if q := note.Quota; q != nil {
		var parts []string
		for _, entityType := range slices.Sorted(maps.Keys(q.Entity)) {
			parts = append(parts, entityType+"="+cmp.Or(q.Entity[entityType], "<default>"))
		}
		info.Entity, info.Quota = strings.Join(parts, ","), q.Key
		if q.Value != 0 {
			info.Value = strconv.FormatFloat(q.Value, 'f', -1, 64)
		}
	}
	return events.Entry{Reason: events.Reason(note.Reason), Cause: "the mirror link " + note.Link + " " + note.Detail, Info: info}
}
