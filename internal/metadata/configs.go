package metadata

import (
	"cmp"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
)

// Types of configuration resources.
const (
	ResourceTopic         int8 = 2
	ResourceBroker        int8 = 4
	ResourceBrokerLogger  int8 = 8
	ResourceClientMetrics int8 = 16
	ResourceGroup         int8 = 32
)

// ConfigResource identifies a resource with dynamic configs. A broker's Name is its decimal ID, or "" for the cluster
// default.
type ConfigResource struct {
	Type int8
	Name string
}

func (r ConfigResource) compare(o ConfigResource) int {
	return cmp.Or(cmp.Compare(r.Type, o.Type), strings.Compare(r.Name, o.Name))
}

// Config returns a copy of a resource's dynamic configs. It is never nil.
func (i *Image) Config(resource ConfigResource) map[string]string {
	values, ok := i.configs.Get(resource)
	if !ok {
		return map[string]string{}
	}
	out := make(map[string]string, values.Len())
	for name, value := range values.All() {
		out[name] = value
	}
	return out
}

// ConfigValue returns one dynamic config of a resource.
func (i *Image) ConfigValue(resource ConfigResource, name string) (string, bool) {
	values, ok := i.configs.Get(resource)
	if !ok {
		return "", false
	}
	return values.Get(name)
}

// ConfigResources returns all resources that have dynamic configs.
func (i *Image) ConfigResources() Map[ConfigResource, Map[string, string]] { return i.configs }

func (d *Delta) replayConfig(r *ConfigRecord) {
	i := &d.next
	resource := ConfigResource{r.ResourceType, r.ResourceName}
	values, ok := i.configs.Get(resource)
	if !ok {
		values = newOrderedMap[string, string]()
	}
	if r.Value == nil {
		values = values.Delete(r.Name)
	} else {
		// Drop unknown topic configs, which come from other releases, so that the next snapshot omits them. Keep
		// unknown broker configs: listener prefixes and plug-ins add names.
		if _, known := config.TopicDef(r.Name); r.ResourceType == ResourceTopic && !known {
			return
		}
		values = values.Set(r.Name, *r.Value)
	}
	d.Configs[resource] = true
	if name, isApplication := config.ApplicationOf(r.Name); isApplication && resource == (ConfigResource{Type: ResourceBroker}) {
		i.applications = withApplication(i.applications, name, r.Value)
	}
	if values.Len() == 0 {
		i.deleteConfigs(resource)
		return
	}
	i.configs = i.configs.Set(resource, values)
	if owner := ownerIn(r.Unknown); owner != "" {
		i.configOwners = i.configOwners.Set(resource, owner)
	}
}

func (i *Image) deleteConfigs(resource ConfigResource) {
	i.configs = i.configs.Delete(resource)
	i.configOwners = i.configOwners.Delete(resource)
}

func (i *Image) configRecords(add func(Record)) {
	for resource, values := range i.configs.All() {
		for name, value := range values.All() {
			add(&ConfigRecord{
				ResourceType: resource.Type, ResourceName: resource.Name, Name: name, Value: new(value),
				Unknown: OwnerTags(i.ConfigOwner(resource)),
			})
		}
	}
}
