package metadata

import (
	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// OwnerTags returns the tagged fields with which a TopicRecord, PartitionRecord or ConfigRecord names the owner whose
// share of the controller's memory it uses. They are nil for the empty owner.
func OwnerTags(owner fair.Owner) schema.Tags {
	if owner == "" {
		return nil
	}
	return schema.Tags{{Number: extension.TagOwner.Number, Value: kbin.AppendCompactString(nil, string(owner))}}
}

// ownerIn is the inverse of OwnerTags.
func ownerIn(tags schema.Tags) fair.Owner {
	if field, present := tags.Lookup(extension.TagOwner.Number); present {
		value := kbin.Reader{Src: field}
		return fair.Owner(value.CompactString())
	}
	return ""
}

// ConfigOwner returns who last set a dynamic config of a topic or group. It is empty for other resources, and if only
// Apache Kafka has set them.
func (i *Image) ConfigOwner(resource ConfigResource) fair.Owner {
	owner, _ := i.configOwners.Get(resource)
	return owner
}
