package console

import (
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/admin/topics"
)

// trimPage shows the form and, once it is filled in, the preview.
func trimPage(r *request) error {
	t, err := r.topic("config")
	if err != nil {
		return err
	}
	view := struct {
		Topic   topicHeader
		Form    url.Values
		Trim    *topics.Trim
		Warning string
	}{Topic: t, Form: r.URL.Query(), Warning: topics.TrimIsFinal}
	if r.param("before") != "" && r.failure == "" {
		view.Trim, err = r.planTrim(t.Name)
		if err != nil {
			r.reject(err)
		} else {
			r.incomplete(view.Trim.Missing)
		}
	}
	return r.render("trim", t.Name, view)
}

func (r *request) planTrim(topic string) (*topics.Trim, error) {
	selection, err := r.chosenPartitions(topic)
	if err != nil {
		return nil, err
	}
	before, err := admin.ParsePosition(strings.TrimSpace(r.param("before")), time.Now().UTC())
	if err != nil {
		return nil, invalid("%v", err)
	}
	return topics.PlanTrim(r.ctx, r.client, selection, before)
}

// chosenPartitions returns the partitions of a topic that the parameter partitions lists, or all if it is empty.
func (r *request) chosenPartitions(topic string) (admin.Selection, error) {
	list := strings.TrimSpace(r.param("partitions"))
	if list == "" {
		return admin.Selection{Topic: topic}, nil
	}
	selection, err := admin.ParseSelection(topic + ":" + list)
	if err != nil {
		return selection, invalid("write the partitions as numbers, such as 1 or 0,2")
	}
	return selection, nil
}

// trimTopic deletes exactly the records of the preview.
func trimTopic(r *request) error {
	trim := topics.Trim{Topic: r.PathValue("topic"), TopicID: r.field("id")}
	if r.field("confirm") != trim.Topic {
		return r.again(trimPage, invalid("the name does not match; nothing was changed"))
	}
	for line := range strings.Lines(r.field("offsets")) {
		var p topics.PartitionTrim
		if _, err := fmt.Sscan(line, &p.Partition, &p.Before); err != nil || p.Before < 0 {
			return invalid("%q is not a partition and an offset", line)
		}
		trim.Partitions = append(trim.Partitions, p)
	}
	if len(trim.Partitions) == 0 {
		return invalid("there are no records to delete")
	}
	if err := trim.Execute(r.ctx, r.client); err != nil {
		return r.again(trimPage, err)
	}
	return r.redirect(topicURL(trim.Topic) + "?done=trimmed")
}

// changeReplicas starts a change of the replication factor. The page of the reassignments shows its progress.
func changeReplicas(r *request) error {
	factor, err := r.count("replicas", 16)
	if err != nil || factor < 0 {
		return r.again(configPage, invalid("the replication factor must be a positive number"))
	}
	goal := reassign.FactorGoal{Topic: r.PathValue("topic"), Factor: int(factor)}
	if text := r.field("throttle"); text != "" {
		if err := goal.Throttle.Set(text); err != nil {
			return r.again(configPage, invalid("throttle %s: %v", text, err))
		}
	}
	reassigner := reassign.New(r.client, func(string) {})
	reassigner.NoWait = true
	change, err := reassigner.PlanFactor(r.ctx, goal)
	if err != nil {
		return r.again(configPage, err)
	}
	sentences := append([]string{change.Summary()}, change.Notes...)
	// The warnings about whole brokers come last, and matter most.
	const maxWarnings = 5
	warnings := change.Status.Warnings
	for _, warning := range warnings[max(0, len(warnings)-maxWarnings):] {
		sentences = append(sentences, "Warning: "+warning+".")
	}
	if goal.Throttle != 0 {
		sentences = append(sentences, "When the copying has finished, set the same factor again to remove the throttle.")
	}
	if ok, err := r.confirmed(confirmation{
		Title: "Change the replication factor?", Button: "Change replication factor",
		Cancel: topicURL(goal.Topic) + "/config", Text: strings.Join(sentences, " "),
	}); !ok {
		return err
	}
	if err := reassigner.ChangeFactor(r.ctx, change); err != nil {
		return r.again(configPage, err)
	}
	return r.redirect("/reassignments?done=replicas")
}
