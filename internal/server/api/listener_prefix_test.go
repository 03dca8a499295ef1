package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
)

func TestListenerPrefixMustBeInLowerCase(t *testing.T) {
	t.Parallel()
	view := configView{metadata.EmptyImage(), config.Defaults(), nodeLoggers{id: 1}}
	for name, value := range map[string]string{
		"listener.name.Mtls.ssl.client.auth":        "required",
		"listener.name.MTLS.ssl.client.auth":        "none", // the default
		"listener.name.Mtls.max.connections":        "5",
		"listener.name.Mtls.plain.sasl.jaas.config": "x",
	} {
		_, _, static := config.Parse(config.Sources{Set: []string{name + "=" + value}})
		dynamic := view.checkBrokerChange("1", []configOp{{name: name, value: &value}},
			int16(kmsg.IncrementalAlterConfigs), func(config.Layers, []string) error { return nil })
		for _, err := range []error{static, dynamic} {
			if !strings.Contains(fmt.Sprint(err), "rename it to "+strings.ToLower(name)) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if config.IgnoredDynamic(name, value) == "" {
			t.Errorf("%s in Kafka's metadata log is not reported", name)
		}
	}
}
