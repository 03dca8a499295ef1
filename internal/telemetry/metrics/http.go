package metrics

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

// Endpoint is the HTTP listener of a node: /metrics, /livez, /readyz and /debug/pprof. It owns its
// goroutines from Start until Stop has returned.
type Endpoint struct {
	server   *http.Server
	listener net.Listener
	serving  sync.WaitGroup
}

// Handler returns a mux that serves /metrics (Prometheus text format), /livez (always 200) and /readyz (200, or 503
// listing the unmet conditions).
func Handler(metrics *Registry, ready *Readiness) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", LimitScrapes(metrics.Handler()))
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, "ok")
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if missing := ready.Missing(); len(missing) > 0 {
			http.Error(w, strings.Join(missing, "\n"), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ready")
	})
	return mux
}

// A scrape needs no credentials, and holds all its samples in memory until the client has read them.
const (
	maxScrapes         = 4
	scrapeWriteTimeout = 10 * time.Second
)

// LimitScrapes lets h serve a few requests at a time, and disconnects a client that reads too slowly. Others wait.
func LimitScrapes(h http.Handler) http.Handler {
	slots := make(chan struct{}, maxScrapes)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The server reads a declared body before it responds, without a deadline.
		if r.ContentLength != 0 {
			http.Error(w, "a scrape must not have a body", http.StatusBadRequest)
			return
		}
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		case <-r.Context().Done():
			return
		}
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(scrapeWriteTimeout)) // fails only if closed
		h.ServeHTTP(w, r)
	})
}

// Start listens on address and serves h until Stop.
func Start(
	listen func(network, address string) (net.Listener, error), address string, h http.Handler,
) (*Endpoint, error) {
	l, err := listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("cannot serve metrics and health on %s (set http.listen to another address): %w",
			address, err)
	}
	e := &Endpoint{
		listener: l, server: &http.Server{
			Handler: h, ReadHeaderTimeout: 5 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 32 << 10,
			// Otherwise anyone could fill standard error with failed TLS handshakes.
			ErrorLog: log.New(io.Discard, "", 0),
		},
	}
	e.serving.Go(func() {
		// Serve returns after Stop or a permanent accept error. The node keeps running without the endpoint.
		_ = e.server.Serve(l)
	})
	return e, nil
}

// Addr returns the bound address.
func (e *Endpoint) Addr() net.Addr { return e.listener.Addr() }

// Stop waits for in-flight requests until ctx is done, then closes their connections.
func (e *Endpoint) Stop(ctx context.Context) error {
	err := e.server.Shutdown(ctx)
	if err != nil {
		err = errors.Join(err, e.server.Close())
	}
	e.serving.Wait()
	return err
}
