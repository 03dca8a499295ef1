//go:build interop

package interop

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/base/config"
)

// TestDynamicSecuritySettingsMatchKafka sets every ssl.* and sasl.* setting without a listener prefix, for one broker
// and for the cluster. Stele must accept those that Kafka accepts, and no others.
func TestDynamicSecuritySettingsMatchKafka(t *testing.T) {
	t.Parallel()
	kafka, stele := newStage(t, startKafka(t)), newStage(t, newTarget(t))
	accepts := func(s *stage, name, value string, brokers []int32) bool {
		results, err := s.admin.ValidateAlterBrokerConfigs(s.timeoutContext(),
			[]kadm.AlterConfig{{Name: name, Value: &value}}, brokers...)
		s.must(err)
		return results[0].Err == nil
	}
	// Stele reads the first only at startup, and rejects Java plug-ins. Kafka does not know the last as a broker setting.
	differing := map[string]bool{
		"sasl.mechanism.inter.broker.protocol": true, "ssl.engine.factory.class": true,
		"sasl.oauthbearer.header.urlencode": true,
	}
	for _, d := range config.BrokerDefs() {
		if differing[d.Name] || (!strings.HasPrefix(d.Name, "ssl.") && !strings.HasPrefix(d.Name, "sasl.")) {
			continue
		}
		value := "1"
		if d.Default != nil {
			value = *d.Default
		}
		for _, brokers := range [][]int32{{1}, nil} {
			if got, want := accepts(stele, d.Name, value, brokers), accepts(kafka, d.Name, value, brokers); got != want {
				t.Errorf("%s=%s for brokers %v: Stele accepts it: %t, Kafka: %t", d.Name, value, brokers, got, want)
			}
		}
	}
}
