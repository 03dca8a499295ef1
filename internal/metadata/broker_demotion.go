package metadata

import (
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// DemotionTag returns the tagged field with which a BrokerRegistrationChangeRecord demotes its broker or, with the
// zero value, ends its demotion. Apache Kafka skips it.
func DemotionTag(d extension.Demotion) schema.Tag {
	return schema.Tag{Number: extension.TagDemotion.Number, Value: d.Encode()}
}

// DemotionTags returns the tagged fields with which a RegisterBrokerRecord registers a broker as demoted. They are nil
// for the zero value, so that the record then has the same bytes as Apache Kafka's.
func DemotionTags(d extension.Demotion) schema.Tags {
	if !d.InForce() {
		return nil
	}
	return schema.Tags{DemotionTag(d)}
}

// demotionIn returns the demotion that the tagged fields of a record set, or otherwise if they set none.
func demotionIn(tags schema.Tags, otherwise extension.Demotion) extension.Demotion {
	if field, present := tags.Lookup(extension.TagDemotion.Number); present {
		return extension.DecodeDemotion(field)
	}
	return otherwise
}

// ShouldLead reports whether the broker is in service and not demoted. Any other broker leads a partition only if no
// other member of the ISR can.
func (b *BrokerRegistration) ShouldLead() bool {
	return b.Mode == extension.InService && !b.Demotion.InForce()
}
