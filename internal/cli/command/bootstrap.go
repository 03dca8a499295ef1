package command

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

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
		case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, admin.ErrOutdated):
			// The broker is being restarted, is cut off, or has been removed since the list was written.
			s.unavailable = append(s.unavailable, s.Bootstrap[i])
		case errors.As(err, &rejected):
			// This will not go away by itself, and nothing else would reveal it while another server works.
			fmt.Fprintf(e.Err, "warning: using another bootstrap server: %s\n", humanize.OneLine(rejected.Error()))
		}
	}
	return s.Usable
}

// TryServers contacts all bootstrap servers at once, and returns the error of each, or nil if a command should use it.
func (s *ClientSettings) TryServers() []error { return admin.TryServers(s.Bootstrap, s.TryServer) }

// TryServer connects to addr, authenticates, and sends a request that needs no ACL.
func (s *ClientSettings) TryServer(ctx context.Context, addr string) (*kmsg.MetadataResponse, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	connector := &dialcheck.Connector{
		Transport: s.transport(admin.NewDialer(nil)), TLS: s.TLSHandshake, SASL: s.SASL,
		OnFailure: func(err *dialcheck.Error, _ bool) { fail(err) },
	}
	client, err := kgo.NewClient(append(connector.Options(), kgo.SeedBrokers(addr), kgo.ClientID(s.ID),
		admin.Software())...)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	resp, err := admin.RequestBrokers(ctx, client.SeedBrokers()[0])
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return resp, err
}
