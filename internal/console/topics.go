package console

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// logRanges holds the offsets and sizes of the partitions on a page.
type logRanges struct{ starts, ends, inGaps, sizes admin.PartitionNumbers }

func (r *request) ranges(partitions []admin.PartitionState, withSizes bool) (l logRanges) {
	var queries sync.WaitGroup
	var ofStarts, ofEnds error
	queries.Go(func() { l.starts, ofStarts = admin.OffsetsAt(r.ctx, r.client, partitions, admin.AtLogStart) })
	queries.Go(func() { l.ends, ofEnds = admin.OffsetsAt(r.ctx, r.client, partitions, admin.AtHighWatermark) })
	if withSizes {
		queries.Go(func() { l.sizes = brokers.LeaderSizes(r.ctx, r.client, partitions) })
	}
	queries.Wait()
	r.incomplete(cmp.Or(ofEnds, ofStarts))
	// Only an election can start a gap. If this query fails, the gaps count as records.
	mayHaveGaps := slices.DeleteFunc(slices.Clone(partitions), func(p admin.PartitionState) bool {
		return p.LeaderEpoch == 0 || l.records(p) < extension.MinGap
	})
	l.inGaps, _ = admin.OffsetsInGaps(r.ctx, r.client, mayHaveGaps, nil)
	return l
}

// records returns the number of offsets in a partition that are not in a gap, or -1 if it is unknown.
func (l logRanges) records(p admin.PartitionState) int64 {
	start, end := l.starts.Of(p.TopicPartition), l.ends.Of(p.TopicPartition)
	if start < 0 || end < 0 {
		return -1
	}
	return max(0, end-start-l.inGaps[p.TopicPartition])
}

// addKnown returns a + b, or -1 if either is unknown.
func addKnown(a, b int64) int64 {
	if a < 0 || b < 0 {
		return -1
	}
	return a + b
}

// topicSummary is a topic with the sums of its partitions.
type topicSummary struct {
	admin.TopicState
	Replicas, Leaderless, UnderReplicated int
	Records, Size                         int64
	Usage                                 topics.TopicUsage // only in the list of topics
}

func summarize(t admin.TopicState) topicSummary {
	s := topicSummary{TopicState: t}
	for _, p := range t.Partitions {
		s.Replicas = max(s.Replicas, len(p.Replicas))
		if p.Leader < 0 {
			s.Leaderless++
		} else if len(p.OutOfSync()) > 0 {
			s.UnderReplicated++
		}
	}
	return s
}

func (s *topicSummary) add(l logRanges) {
	for _, p := range s.Partitions {
		s.Records, s.Size = addKnown(s.Records, l.records(p)), addKnown(s.Size, l.sizes.Of(p.TopicPartition))
	}
}

func topicsPage(r *request) error {
	all, err := admin.ListTopicStates(r.ctx, r.client)
	if err != nil {
		return err
	}
	view := struct {
		Search, Show string
		Topics       []topicSummary
		Pager        pager
	}{Search: r.param("q"), Show: r.param("show")}
	for _, t := range all {
		s := summarize(t)
		shown := map[string]bool{
			"": !t.Internal, "all": true, "unhealthy": s.Leaderless+s.UnderReplicated > 0,
		}[view.Show]
		if shown && matches(view.Search, t.Name) {
			view.Topics = append(view.Topics, s)
		}
	}
	view.Topics, view.Pager = paginate(r, view.Topics)
	var partitions []admin.PartitionState
	for _, t := range view.Topics {
		partitions = append(partitions, t.Partitions...)
	}
	var usages map[string]topics.TopicUsage
	var query sync.WaitGroup
	query.Go(func() { usages = topics.Usages(r.ctx, r.client, partitions) })
	l := r.ranges(partitions, false)
	query.Wait()
	for i, t := range view.Topics {
		view.Topics[i].add(l)
		view.Topics[i].Usage = usages[t.Name]
	}
	return r.render("topics", "Topics", view)
}

// topicHeader is the part of the view that all tabs of a topic share.
type topicHeader struct {
	topicSummary
	Tab string
}

// topic returns the topic that the URL names.
func (r *request) topic(tab string) (topicHeader, error) {
	topic, err := admin.DescribeTopicState(r.ctx, r.client, r.PathValue("topic"))
	if err != nil {
		return topicHeader{}, err
	}
	return topicHeader{summarize(topic), tab}, nil
}

// partition returns the partition of a topic that text names.
func (t topicHeader) partition(text string) (admin.PartitionState, error) {
	id, err := strconv.Atoi(text)
	if err != nil || id < 0 || id >= len(t.Partitions) {
		return admin.PartitionState{}, notFound("topic %s has partitions 0 to %d", t.Name, len(t.Partitions)-1)
	}
	return t.Partitions[id], nil
}

type partitionRow struct {
	admin.PartitionState
	ELR                       []int32
	Start, End, Records, Size int64
}

func topicPage(r *request) error {
	t, err := r.topic("partitions")
	if err != nil {
		return err
	}
	view := struct {
		Topic   topicHeader
		Rows    []partitionRow
		Pager   pager
		Clients topClients
		Mirror  *mirror.MirroredTopic // nil unless the topic is or was a mirror
		Waits   []extension.RetentionWait
	}{Topic: t, Mirror: r.mirrorOf(t)}
	var listing sync.WaitGroup
	listing.Go(func() { view.Waits = topics.RetentionWaits(r.ctx, r.client)[t.Name] })
	var recorded clients.Activity
	var unrecorded error
	listing.Go(func() {
		query := activity.Query{WindowMs: topClientsWindow.Milliseconds(), Topic: t.Name}
		recorded, unrecorded = clients.DescribeActivity(r.ctx, r.client, query)
	})
	var visible []admin.PartitionState
	visible, view.Pager = paginate(r, t.Partitions)
	eligible, err := admin.EligibleLeaders(r.ctx, r.client, t.Name, visible[0].Partition, int32(len(visible)))
	r.incomplete(err)
	l := r.ranges(t.Partitions, true)
	view.Topic.add(l)
	for _, p := range visible {
		at := p.TopicPartition
		view.Rows = append(view.Rows,
			partitionRow{p, eligible[p.Partition], l.starts.Of(at), l.ends.Of(at), l.records(p), l.sizes.Of(at)})
	}
	listing.Wait()
	r.incomplete(recorded.Missing...)
	view.Clients = newTopClients(recorded, unrecorded, "/clients?topic="+url.QueryEscape(t.Name))
	r.live = true
	return r.render("topic", t.Name, view)
}

func consumersPage(r *request) error {
	t, err := r.topic("consumers")
	if err != nil {
		return err
	}
	lags, missing, err := groups.Lags(r.ctx, r.client, admin.QueryTimeout)
	r.incomplete(missing, err)
	var rows []groups.Total
	for _, lag := range lags {
		row := groups.NewTotal(groups.ListedGroup{Group: lag.Group, State: lag.State}, lag, t.Name)
		if row.Partitions > 0 {
			rows = append(rows, row)
		}
	}
	slices.SortStableFunc(rows, func(a, b groups.Total) int { return cmp.Compare(b.Lag, a.Lag) })
	view := struct {
		Topic  topicHeader
		Groups []groups.Total
		Pager  pager
	}{Topic: t}
	view.Groups, view.Pager = paginate(r, rows)
	return r.render("consumers", t.Name, view)
}

type configRow struct {
	Name, Value, Source, Doc string
	Overridden               bool
}

func configPage(r *request) error {
	t, err := r.topic("config")
	if err != nil {
		return err
	}
	entries, err := topics.DescribeConfigs(r.ctx, r.client, topics.ConfigTarget{Topic: t.Name})
	r.incomplete(err)
	view := struct {
		Topic   topicHeader
		InWords []string
		// Main has topics.MainSettings and the topic's own settings.
		Main, Others []configRow
	}{Topic: t}
	values := map[string]string{}
	var own []configRow
	for _, e := range entries {
		values[e.Key] = e.MaybeValue()
		switch row := newConfigRow(e); {
		case slices.Contains(topics.MainSettings, e.Key):
			view.Main = append(view.Main, row)
		case row.Overridden:
			own = append(own, row)
		default:
			view.Others = append(view.Others, row)
		}
	}
	slices.SortFunc(view.Main, func(a, b configRow) int {
		return slices.Index(topics.MainSettings, a.Name) - slices.Index(topics.MainSettings, b.Name)
	})
	view.Main = append(view.Main, own...)
	if err == nil {
		view.InWords = topics.InWords(values, t.Replicas)
	}
	return r.render("config", t.Name, view)
}

func newConfigRow(e kadm.Config) configRow {
	row := configRow{Name: e.Key, Value: config.ReadableValue(e.Key, e.MaybeValue()), Source: "broker"}
	if def, ok := config.TopicDef(e.Key); ok {
		row.Doc = def.Doc
	}
	switch e.Source {
	case kmsg.ConfigSourceDynamicTopicConfig:
		row.Source, row.Overridden = "topic", true
	case kmsg.ConfigSourceDefaultConfig:
		row.Source = "default"
	}
	return row
}

func alterConfig(r *request) error {
	topic, name := r.PathValue("topic"), r.field("name")
	change, effect := kadm.AlterConfig{Op: kadm.DeleteConfig, Name: name}, "to the broker's default"
	if !r.PostForm.Has("reset") {
		value, err := config.PlainValue(name, r.field("value"))
		if err != nil {
			return r.again(configPage, invalid("%v", err))
		}
		change.Op, change.Value, effect = kadm.SetConfig, &value, "to "+config.ReadableValue(name, value)
	}
	target, changes := topics.ConfigTarget{Topic: topic}, []kadm.AlterConfig{change}
	if err := topics.AlterConfigs(r.ctx, r.client, target, changes, true); err != nil {
		return r.again(configPage, err)
	}
	if strings.Contains(name, "retention") || strings.Contains(name, "compaction.lag") ||
		strings.HasPrefix(name, "remote.") || name == "cleanup.policy" || name == "unclean.leader.election.enable" {
		losses, err := topics.ConfigLosses(r.ctx, r.client, target, changes)
		if err != nil {
			return r.again(configPage, err)
		}
		text := fmt.Sprintf("This sets `%s` of topic `%s` %s. ", name, topic, effect)
		for _, loss := range losses {
			text += loss.String() + " "
		}
		if len(losses) == 0 {
			text += "The setting can delete records in the future. "
		}
		if ok, err := r.confirmed(confirmation{
			Title: "Change " + name + "?", Button: "Change setting", Cancel: topicURL(topic) + "/config",
			Text: text + topics.ConfigLossIsFinal,
		}); !ok {
			return err
		}
	}
	if err := topics.AlterConfigs(r.ctx, r.client, target, changes, false); err != nil {
		return r.again(configPage, err)
	}
	return r.redirect(topicURL(topic) + "/config?done=configured")
}

func createTopicPage(r *request) error { return r.render("create-topic", "Create topic", r.PostForm) }

// count returns a positive number of the form, or -1 if the field is empty.
func (r *request) count(name string, bits int) (int64, error) {
	if r.field(name) == "" {
		return -1, nil
	}
	n, err := strconv.ParseInt(r.field(name), 10, bits)
	if err != nil || n < 1 {
		return 0, invalid("%s must be a positive number", name)
	}
	return n, nil
}

func createTopic(r *request) error {
	name := r.field("name")
	partitions, ofPartitions := r.count("partitions", 32)
	replicas, ofReplicas := r.count("replicas", 16)
	if err := cmp.Or(ofPartitions, ofReplicas); err != nil {
		return r.again(createTopicPage, err)
	}
	configs := map[string]*string{}
	for _, p := range config.ParseProperties(r.field("configs")) {
		value, err := config.PlainValue(p.Key, p.Value)
		if err != nil {
			return r.again(createTopicPage, invalid("%v", err))
		}
		configs[p.Key] = &value
	}
	definition := topics.Definition{Partitions: int32(partitions), ReplicationFactor: int16(replicas), Settings: configs}
	ctx, cancel := r.limited()
	defer cancel()
	results, err := topics.Create(ctx, r.client, definition, name)
	if err := cmp.Or(err, admin.WrapError("create topic "+name, results[name].Err, results[name].ErrMessage)); err != nil {
		return r.again(createTopicPage, err)
	}
	return r.redirect(topicURL(name) + "?done=created")
}

func addPartitions(r *request) error {
	t, err := r.topic("config")
	if err != nil {
		return err
	}
	name := t.Name
	total, err := r.count("partitions", 32)
	if err != nil || int(total) <= len(t.Partitions) {
		return r.again(configPage, invalid("the new total must be a number above the present %d", len(t.Partitions)))
	}
	if ok, err := r.confirmed(confirmation{
		Title: "Add partitions?", Button: "Add partitions", Cancel: topicURL(name) + "/config",
		Text: topics.GrowthWarning(name, len(t.Partitions), int(total)),
	}); !ok {
		return err
	}
	ctx, cancel := r.limited()
	defer cancel()
	if err := topics.AddPartitions(ctx, r.client, int(total), name); err != nil {
		return r.again(configPage, err)
	}
	return r.redirect(topicURL(name) + "?done=grown")
}

func deleteTopic(r *request) error {
	t, err := r.topic("config")
	if err != nil {
		return err
	}
	name := t.Name
	if id := r.field("id"); id != "" && id != t.ID.String() {
		return invalid("topic %s was created again since you were asked; nothing was changed", name)
	}
	r.PostForm.Set("id", t.ID.String())
	if ok, err := r.confirmed(confirmation{
		Title: "Delete topic?", Button: "Delete topic", Cancel: topicURL(name) + "/config", Name: name,
		Text: fmt.Sprintf("This deletes all records of `%s` and the offsets that groups have committed in it. "+
			"The page Deleted topics can bring it back, but only within the grace period.", name),
	}); !ok {
		return err
	}
	deletions, err := topics.Delete(r.ctx, r.client, name)
	if err != nil {
		return err
	}
	if deletions[0].Err != nil {
		return deletions[0].Err
	}
	return r.redirect("/topics?done=topic-deleted")
}

// electLeaders runs a preferred election in all partitions, a topic or a partition, or an unclean one in a partition.
func electLeaders(r *request) error {
	var selected map[string][]int32
	scope, back, unclean := "all partitions", "/", r.PostForm.Has("unclean")
	if name := r.field("topic"); name != "" {
		r.SetPathValue("topic", name)
		t, err := r.topic("")
		if err != nil {
			return err
		}
		partitions := t.Partitions
		scope, back = name, topicURL(name)
		if r.PostForm.Has("partition") {
			p, err := t.partition(r.field("partition"))
			if err != nil {
				return err
			}
			partitions = []admin.PartitionState{p}
			scope, back = fmt.Sprint(name, "-", p.Partition), partitionURL(name, p.Partition)
		}
		selected = map[string][]int32{}
		for _, p := range partitions {
			selected[name] = append(selected[name], p.Partition)
		}
	}
	question := confirmation{
		Title: "Elect preferred leaders?", Button: "Elect leaders", Cancel: back,
		Text: "This moves the leadership of " + scope + " to the first replica, where that replica is in sync. " +
			"Clients reconnect, and no records are lost.",
	}
	if unclean {
		if selected == nil || !r.PostForm.Has("partition") {
			return invalid("an unclean election needs a topic and a partition")
		}
		question.Title, question.Button, question.Name = "Elect an unclean leader?", "Elect and lose records", scope
		question.Text = "This makes a replica that is not in sync the leader of `" + scope + "`. Acknowledged records " +
			"that it lacks are lost permanently. If a broker with all records can be started, do that instead."
	}
	if ok, err := r.confirmed(question); !ok {
		return err
	}
	ctx, cancel := r.limited()
	defer cancel()
	results, err := topics.ElectLeaders(ctx, r.client, selected, unclean)
	if results == nil || admin.IsDenied(err) {
		return err
	}
	results = slices.DeleteFunc(results, func(e topics.ElectionResult) bool { return e.Outcome == "not needed" })
	const maxShown = 500
	return r.render("elected", "Election", struct {
		Results []topics.ElectionResult
		Total   int
		Back    string
	}{results[:min(len(results), maxShown)], len(results), back})
}
