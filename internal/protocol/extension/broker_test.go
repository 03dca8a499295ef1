package extension

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func FuzzSilentBrokers(f *testing.F) {
	f.Add([]byte{})
	f.Add(slices.Repeat([]byte{1}, silentBrokerBytes+1))
	f.Add(slices.Repeat([]byte{0xff}, 3*silentBrokerBytes))
	f.Fuzz(func(t *testing.T, field []byte) {
		var sent, again kmsg.BrokerHeartbeatRequest
		TagSilentBrokers.Set(&sent.UnknownTags, field)
		all := SilentBrokers(&sent)
		if want := min(len(field)/silentBrokerBytes, maxSilentBrokers); len(all) != want {
			t.Fatalf("%d entries in %d bytes, want %d", len(all), len(field), want)
		}
		SetSilentBrokers(&again, all)
		if got := SilentBrokers(&again); !slices.Equal(got, all) {
			t.Errorf("%v after a round trip of %v", got, all)
		}
	})
}
