package command

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// bootstrapGrace is how long the other bootstrap servers may take once one has responded.
const bootstrapGrace = 100 * time.Millisecond

// usableServers returns the bootstrap servers that a command should send requests to, or nil if there is nothing to
// choose: the user has named only one, or none responds. It tries them on first use.
//
// A client left to itself picks a server at random. It gives up if that one closes the connection or fails the TLS or
// SASL handshake, or if four in a row refuse the connection. It uses up the command's time if the server hangs.
func (e *Env) usableServers(s *ClientSettings) []string {
	if s.Tried || len(s.Bootstrap) == 1 {
		return s.Usable
	}
	s.Tried = true
	results := s.TryServers()
	if !slices.Contains(results, nil) {
		// The command meets the same failures, and explains them or waits for the cluster to start.
		return nil
	}
	for i, err := range results {
		var rejected *dialcheck.Error
		switch {
		case err == nil:
			s.Usable = append(s.Usable, s.Bootstrap[i])
		case errors.Is(err, syscall.ECONNREFUSED):
			// The broker is being restarted, or has been removed since the list was written.
			s.stopped = append(s.stopped, s.Bootstrap[i])
		case errors.As(err, &rejected):
			// This will not go away by itself, and nothing else would reveal it while another server works.
			fmt.Fprintf(e.Err, "warning: using another bootstrap server: %s\n", humanize.OneLine(rejected.Error()))
		}
	}
	return s.Usable
}

// TryServers contacts all bootstrap servers at once, and returns the error of each, or nil if it has responded.
func (s *ClientSettings) TryServers() []error {
	ctx, cancel := context.WithTimeout(context.Background(), admin.QueryTimeout)
	defer cancel()
	results := make([]error, len(s.Bootstrap))
	var all sync.WaitGroup
	startGrace := sync.OnceFunc(func() { time.AfterFunc(bootstrapGrace, cancel) })
	for i, addr := range s.Bootstrap {
		all.Go(func() {
			if results[i] = s.TryServer(ctx, addr); results[i] == nil {
				startGrace()
			}
		})
	}
	all.Wait()
	return results
}

// TryServer connects to addr, authenticates, and sends a request that needs no ACL.
func (s *ClientSettings) TryServer(ctx context.Context, addr string) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	connector := &dialcheck.Connector{
		Transport: s.transport(admin.NewDialer(nil)), TLS: s.TLSHandshake, SASL: s.SASL,
		OnFailure: func(err *dialcheck.Error, _ bool) { fail(err) },
	}
	client, err := kgo.NewClient(append(connector.Options(), kgo.SeedBrokers(addr), kgo.ClientID(s.ID),
		admin.Software())...)
	if err != nil {
		return err
	}
	defer client.Close()
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{} // none; nil would mean all
	_, err = req.RequestWith(ctx, client.SeedBrokers()[0])
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}
