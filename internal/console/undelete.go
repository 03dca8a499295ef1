package console

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
)

func deletedTopicsPage(r *request) error {
	list, err := topics.ListDeleted(r.ctx, r.client, "")
	if err != nil {
		return err
	}
	r.incomplete(list.Missing...)
	view := struct {
		Search string
		Topics []topics.DeletedTopic
		Pager  pager
	}{Search: r.param("q")}
	matching := slices.DeleteFunc(list.Topics, func(t topics.DeletedTopic) bool { return !matches(view.Search, t.Topic) })
	view.Topics, view.Pager = paginate(r, matching)
	return r.render("deleted-topics", "Deleted topics", view)
}

func undeleteTopic(r *request) error {
	name := r.field("topic")
	list, err := topics.ListDeleted(r.ctx, r.client, name)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(list.Topics, func(t topics.DeletedTopic) bool { return t.TopicID.String() == r.field("id") })
	if at < 0 {
		return r.again(deletedTopicsPage, notFound("topic %s was undeleted or purged in the meantime", name))
	}
	if err := list.UnsupportedBroker(); err != nil {
		return r.again(deletedTopicsPage, err)
	}
	topic := list.Topics[at]
	if len(topic.WithoutCopy) > 0 {
		return r.again(deletedTopicsPage, invalid("topic %s was not undeleted: no running broker has all records of %d of "+
			"its partitions; %[4]s; or run `stele topic undelete %[1]s --id=%[3]s --partial`",
			topic.Topic, len(topic.WithoutCopy), topic.TopicID, list.ExplainMissingCopies(r.ctx, r.client)))
	}
	err = topics.Undelete(r.ctx, r.client, topic, "")
	if admin.IsTopicExists(err) {
		// Freeing the name waits for the consumers, which can take longer than a page may.
		err = fmt.Errorf("topic %s was not undeleted, because another topic has its name now; `stele topic undelete %[1]s "+
			"--id=%s` keeps the records of both", topic.Topic, topic.TopicID)
	}
	if err != nil {
		return r.again(deletedTopicsPage, err)
	}
	unrestored := topics.AwaitUndeleted(r.ctx, r.client, topic, 2*admin.QueryTimeout)
	return r.render("undeleted", topic.Topic, struct {
		topics.DeletedTopic
		Unrestored []topics.UnrestoredPartition
	}{topic, unrestored})
}
