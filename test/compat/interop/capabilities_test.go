//go:build interop

package interop

import (
	"context"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// capabilities is the set of API keys that a target advertises.
type capabilities map[int16]bool

func capabilitiesOf(ctx context.Context, addr string) (capabilities, error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr))
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	response, err := kmsg.NewPtrApiVersionsRequest().RequestWith(ctx, cl)
	if err != nil {
		return nil, err
	}
	c := capabilities{}
	for _, k := range response.ApiKeys {
		c[k.ApiKey] = true
	}
	return c, nil
}

func mustCapabilities(t *testing.T, addr string) capabilities {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := capabilitiesOf(ctx, addr)
	if err != nil {
		t.Fatal(err)
	}
	return c
}
