package clientmetrics

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/quota"
)

const (
	// queueBytes bounds the pushes that wait or are being sent. Each client address may fill a quarter of it, so that
	// one host cannot displace the metrics of all others.
	queueBytes   = 32 << 20
	addressBytes = queueBytes / 4
	minPushBytes = 4 << 10 // what a smaller push counts as, in the queue and in the rate

	senders     = 4
	sendTimeout = 10 * time.Second
	attempts    = 3
)

// ExporterOptions configures an Exporter.
type ExporterOptions struct {
	URL            string // of an OTLP/HTTP metrics endpoint
	Headers        map[string]string
	BytesPerSecond int64
	Dial           func(ctx context.Context, network, address string) (net.Conn, error)
	Logger         *slog.Logger
}

// Stats counts pushes by outcome.
type Stats struct {
	Exported, Failed int64 // accepted by the endpoint, or not
	Dropped          int64 // because the queue was full
}

// An Exporter sends each push in a request of its own, so that an invalid one cannot make the endpoint reject others.
// It is safe for concurrent use.
type Exporter struct {
	opts    ExporterOptions
	client  *http.Client
	queue   chan queued
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu        sync.Mutex
	bytes     int
	byAddress map[string]int
	rate      quota.Bucket
	stats     Stats
	warned    time.Time
}

type queued struct {
	address string
	body    []byte
}

func (q queued) size() int { return max(minPushBytes, cap(q.body)) }

// NewExporter starts an Exporter. The caller must Close it.
func NewExporter(opts ExporterOptions) *Exporter {
	ctx, cancel := context.WithCancel(context.Background())
	e := &Exporter{
		opts: opts, queue: make(chan queued, queueBytes/minPushBytes), cancel: cancel, byAddress: map[string]int{},
		client: &http.Client{
			Timeout: sendTimeout,
			Transport: &http.Transport{
				DialContext: opts.Dial, Proxy: http.ProxyFromEnvironment, MaxIdleConnsPerHost: senders,
			},
			// A redirect would turn the POST into a GET, or reveal the headers to another host.
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}
	for range senders {
		e.running.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case q := <-e.queue:
					e.finish(ctx, q, e.export(ctx, q))
				}
			}
		})
	}
	return e
}

// Close discards the queue and waits for the senders to stop.
func (e *Exporter) Close() {
	e.cancel()
	e.running.Wait()
	e.client.CloseIdleConnections()
}

// Stats returns the counts since the start.
func (e *Exporter) Stats() Stats {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.stats
}

// accepts reports whether a client address has room in the queue, and counts a dropped push if not.
func (e *Exporter) accepts(address string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.fits(address, minPushBytes)
}

// drop counts a push that was discarded before it was queued.
func (e *Exporter) drop() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stats.Dropped++
}

func (e *Exporter) fits(address string, size int) bool {
	ok := e.bytes+size <= queueBytes && e.byAddress[address] < addressBytes
	if !ok {
		e.stats.Dropped++
	}
	return ok
}

func (e *Exporter) enqueue(address string, body []byte) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if q := (queued{address, body}); e.fits(address, q.size()) {
		e.bytes += q.size()
		e.byAddress[address] += q.size()
		e.queue <- q // cannot block: the byte limit is reached first
	}
}

func (e *Exporter) finish(ctx context.Context, q queued, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.bytes -= q.size()
	e.byAddress[q.address] -= q.size()
	if e.byAddress[q.address] == 0 {
		delete(e.byAddress, q.address)
	}
	if err == nil {
		e.stats.Exported++
		return
	}
	e.stats.Failed++
	if ctx.Err() == nil && time.Since(e.warned) >= time.Minute {
		e.warned = time.Now()
		e.opts.Logger.Warn("client metrics were not exported; check client.telemetry.otlp.url", "cause", err)
	}
}

// export waits for the rate limit and sends a push, with retries.
func (e *Exporter) export(ctx context.Context, q queued) error {
	e.mu.Lock()
	e.rate.Refill(time.Now(), float64(e.opts.BytesPerSecond), float64(e.opts.BytesPerSecond))
	e.rate.Take(float64(max(minPushBytes, len(q.body))))
	delay := e.rate.Delay()
	e.mu.Unlock()
	for attempt := 1; ; attempt++ {
		if !chans.Sleep(ctx, delay) {
			return ctx.Err()
		}
		if retriable, err := e.post(ctx, q.body); !retriable || attempt == attempts {
			return err
		}
		delay = time.Duration(attempt) * time.Second
	}
}

// post sends one request. The retriable failures are those that the OTLP specification lists.
func (e *Exporter) post(ctx context.Context, body []byte) (retriable bool, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, e.opts.URL, bytes.NewReader(body))
	if err != nil {
		return false, err
	}
	for name, value := range e.opts.Headers {
		req.Header.Set(name, value)
	}
	req.Header.Set("Content-Type", "application/x-protobuf")
	resp, err := e.client.Do(req)
	if failure, ok := errors.AsType[*url.Error](err); ok {
		return true, failure.Err // without the URL, which may contain a secret
	} else if err != nil {
		return true, err
	}
	defer func() { _ = resp.Body.Close() }()
	_, _ = io.CopyN(io.Discard, resp.Body, 64<<10) // so that the connection is reused
	switch resp.StatusCode {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		retriable = true
	}
	if resp.StatusCode/100 != 2 {
		err = fmt.Errorf("the endpoint responded with %s", resp.Status)
	}
	return retriable, err
}
