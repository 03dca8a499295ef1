package node

import (
	"encoding/hex"
	"os"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// notYet maps the APIs that Apache Kafka advertises and Stele does not to the capability that they belong to.
var notYet = map[int16]string{
	52: "never: Kafka's own consensus", 53: "never: Kafka's own consensus", 54: "never: Kafka's own consensus",
	82: "never: Kafka's own consensus",
}

// recordedVersions loads a recorded Apache Kafka ApiVersions response.
func recordedVersions(t *testing.T, name string, version int16) *kmsg.ApiVersionsResponse {
	t.Helper()
	text, err := os.ReadFile("../../harness/reference/testdata/kafka-4.4.0/api/ApiVersions-" + name + ".hex")
	if err != nil {
		t.Fatal(err)
	}
	b, err := hex.DecodeString(strings.Join(strings.Fields(string(text)), ""))
	if err != nil {
		t.Fatal(err)
	}
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.Version = version
	if err := resp.ReadFrom(b[4:]); err != nil {
		t.Fatal(err)
	}
	return resp
}

func TestSameVersionsAsKafka(t *testing.T) {
	// On both listeners, ApiVersions advertises exactly Apache Kafka's keys, version ranges and features, except those
	// in notYet, which are all on the controller listener.
	t.Parallel()
	n := start(t)
	for listener, dial := range map[string]func() *client{
		"broker":     func() *client { return n.dial(t) },
		"controller": func() *client { return n.controller(t) },
	} {
		for version := int16(0); version <= 5; version++ {
			kafka := recordedVersions(t, listener+"-v"+string(rune('0'+version)), version)
			req := kmsg.NewPtrApiVersionsRequest()
			req.ClientSoftwareName, req.ClientSoftwareVersion = "node-test", "1"
			ours := do[*kmsg.ApiVersionsResponse](dial(), version, req)
			have := map[int16]kmsg.ApiVersionsResponseApiKey{}
			for _, k := range ours.ApiKeys {
				have[k.ApiKey] = k
			}
			for _, want := range kafka.ApiKeys {
				got, ok := have[want.ApiKey]
				delete(have, want.ApiKey)
				name, why := kmsg.NameForKey(want.ApiKey), notYet[want.ApiKey]
				switch {
				case ok && why != "":
					t.Errorf("%s v%d: %s is served now; take it off the list", listener, version, name)
				case !ok && why == "":
					t.Errorf("%s v%d: %s %d to %d is missing", listener, version, name, want.MinVersion,
						want.MaxVersion)
				case ok && (got.MinVersion != want.MinVersion || got.MaxVersion != want.MaxVersion):
					t.Errorf("%s v%d: %s is %d to %d, at Kafka %d to %d", listener, version, name, got.MinVersion,
						got.MaxVersion, want.MinVersion, want.MaxVersion)
				}
			}
			for key := range have {
				t.Errorf("%s v%d: Kafka does not advertise %s here", listener, version, kmsg.NameForKey(key))
			}
			sameFeatures(t, kafka, ours)
			if ours.ErrorCode != kafka.ErrorCode || ours.ThrottleMillis != kafka.ThrottleMillis ||
				ours.ZkMigrationReady != kafka.ZkMigrationReady {
				t.Errorf("%s v%d: %+v", listener, version, ours)
			}
		}
	}
}

func sameFeatures(t *testing.T, kafka, ours *kmsg.ApiVersionsResponse) {
	t.Helper()
	supported := map[string][2]int16{}
	for _, f := range ours.SupportedFeatures {
		supported[f.Name] = [2]int16{f.MinVersion, f.MaxVersion}
	}
	for _, f := range kafka.SupportedFeatures {
		got, ok := supported[f.Name]
		delete(supported, f.Name)
		if !ok || got != [2]int16{f.MinVersion, f.MaxVersion} {
			t.Errorf("v%d: feature %s is %v, there %t, at Kafka %d to %d", ours.Version, f.Name, got, ok, f.MinVersion,
				f.MaxVersion)
		}
	}
	finalized := map[string][2]int16{}
	for _, f := range ours.FinalizedFeatures {
		finalized[f.Name] = [2]int16{f.MinVersionLevel, f.MaxVersionLevel}
	}
	for _, f := range kafka.FinalizedFeatures {
		got, ok := finalized[f.Name]
		delete(finalized, f.Name)
		if !ok || got != [2]int16{f.MinVersionLevel, f.MaxVersionLevel} {
			t.Errorf("v%d: feature %s is finalized at %v, there %t, at Kafka at %d", ours.Version, f.Name, got, ok,
				f.MaxVersionLevel)
		}
	}
	for name := range supported {
		t.Errorf("v%d: Kafka does not have feature %s", ours.Version, name)
	}
	for name := range finalized {
		t.Errorf("v%d: Kafka has not finalized %s", ours.Version, name)
	}
}

func TestRebootstrapRequired(t *testing.T) {
	// As in Apache Kafka, ApiVersions v5 with the wrong cluster or node ID returns REBOOTSTRAP_REQUIRED from a broker
	// and succeeds on a controller. Both return INVALID_REQUEST if only one of the IDs is set.
	t.Parallel()
	n := start(t)
	cluster := do[*kmsg.DescribeClusterResponse](n.dial(t), 0, kmsg.NewPtrDescribeClusterRequest()).ClusterID
	for listener, dial := range map[string]func() *client{
		"broker":     func() *client { return n.dial(t) },
		"controller": func() *client { return n.controller(t) },
	} {
		for name, row := range map[string]struct {
			cluster *string
			node    int32
		}{
			"other-cluster":   {new("another"), 1},
			"other-node":      {&cluster, 7},
			"right-node":      {&cluster, 1},
			"node-no-cluster": {nil, 1},
		} {
			req := kmsg.NewPtrApiVersionsRequest()
			req.ClientSoftwareName, req.ClientSoftwareVersion = "node-test", "1"
			req.ClusterID, req.NodeID = row.cluster, row.node
			c := dial()
			got, want := do[*kmsg.ApiVersionsResponse](c, 5, req), recordedVersions(t, listener+"-"+name+"-v5", 5)
			if got.ErrorCode != want.ErrorCode || (len(got.ApiKeys) == 0) != (len(want.ApiKeys) == 0) {
				t.Errorf("%s, %s: error %d with %d APIs, at Kafka %d with %d", listener, name, got.ErrorCode,
					len(got.ApiKeys), want.ErrorCode, len(want.ApiKeys))
			}
			// The connection stays open in every case.
			if got := do[*kmsg.ApiVersionsResponse](c, 4, apiVersions()); got.ErrorCode != 0 {
				t.Errorf("%s, %s, then v4: %d", listener, name, got.ErrorCode)
			}
		}
	}
}
