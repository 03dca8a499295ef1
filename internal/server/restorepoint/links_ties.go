package restorepoint

import (
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A forced promotion must take two topics back to the same instant if an application uses both. Only the declared applications
// say what they use, so a group or a transactional ID of any other application may tie all topics together.

// hasUndeclaredID reports whether one of some transactional IDs belongs to no declared application.
func hasUndeclaredID(ids []string, declared extension.Applications) bool {
	return slices.ContainsFunc(ids, func(id string) bool {
		uses := func(a extension.Application) bool { return extension.Selects(a.TransactionalIDs, id) }
		return !kafka.IsToolTransactionalID(id) && !slices.ContainsFunc(declared, uses)
	})
}

// unknownWriters stands for all producers that are not declared. It sorts before the name of every application.
const unknownWriters = ""

// setTies sets extension.PointTopic.Ties. If billing reads orders, shop writes orders, and loader writes bulk, then orders gets
// "billing" and bulk gets "loader".
func setTies(point *extension.SourcePoint, image *metadata.Image) {
	declared := image.Applications()
	users := map[kafka.UUID][]string{} // the applications of each topic
	for _, group := range point.Groups {
		owner := declared.OfGroup(group.Group)
		if owner == nil {
			return
		}
		for _, offset := range group.Offsets {
			users[offset.TopicID] = append(users[offset.TopicID], owner.Name)
		}
		// The brokers write a share group's dead letters, and then move the group past the original records.
		ofGroup := metadata.ConfigResource{Type: metadata.ResourceGroup, Name: group.Group}
		name, _ := image.ConfigValue(ofGroup, config.PerGroupErrorsDeadletterqueueTopicName.Name())
		if deadLetters, exists := image.Topic(name); exists {
			users[deadLetters.ID] = append(users[deadLetters.ID], owner.Name)
		}
	}
	// tiedTo leads from an application, step by step, to the first by name of all applications that it is tied to.
	tiedTo := map[string]string{}
	first := func(name string) string {
		for next, isTied := tiedTo[name]; isTied; next, isTied = tiedTo[name] {
			name = next
		}
		return name
	}
	for _, topic := range point.Topics {
		hasWriter := false
		for _, a := range declared {
			if a.MayRead(topic.Topic) || a.MayWrite(topic.Topic) {
				users[topic.ID] = append(users[topic.ID], a.Name)
			}
			hasWriter = hasWriter || a.MayWrite(topic.Topic)
		}
		if !hasWriter {
			users[topic.ID] = append(users[topic.ID], unknownWriters)
		}
		for _, name := range users[topic.ID] {
			if a, b := first(name), first(users[topic.ID][0]); a != b {
				tiedTo[max(a, b)] = min(a, b)
			}
		}
	}
	for i, topic := range point.Topics {
		point.Topics[i].Ties = first(users[topic.ID][0])
	}
}
