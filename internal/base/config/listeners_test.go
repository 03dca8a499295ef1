package config

import (
	"strings"
	"testing"
)

func TestWildcardControllerAdvertisesItsVoterAddress(t *testing.T) {
	for _, host := range []string{"", "0.0.0.0", "[::]"} {
		b, _, err := Parse(Sources{Set: []string{
			"node.id=2", "listeners=PLAINTEXT://:9092,OTHER://:9094,CONTROLLER://" + host + ":9093",
			"controller.listener.names=CONTROLLER,OTHER", "controller.quorum.voters=1@a:9093,2@b:19093",
		}})
		if err != nil {
			t.Fatal(err)
		}
		if got := b.AdvertisedControllers(); got[0].Address() != "b:19093" || got[1].Address() != "b:9094" {
			t.Errorf("host %q: %v", host, got)
		}
	}
}

func TestListenersThatOtherNodesCannotUseAreRejected(t *testing.T) {
	for _, setting := range []string{
		"inter.broker.listener.name=INTERNAL", "inter.broker.listener.name=CONTROLLER",
		"advertised.listeners=CONTROLLER://a:9093", "controller.quorum.bootstrap.servers=a",
	} {
		name, _, _ := strings.Cut(setting, "=")
		if _, _, err := Parse(Sources{Set: []string{setting}}); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s: %v", setting, err)
		}
	}
}
