package clientmetrics

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

type rig struct {
	*Receiver
	t     *testing.T
	image *metadata.Image
}

// withReceiver returns a test for synctest.Test that has an endpoint that never accepts a connection.
func withReceiver(test func(*rig)) func(*testing.T) {
	return func(t *testing.T) {
		e := NewExporter(ExporterOptions{
			URL: "http://localhost/", BytesPerSecond: 1 << 30, Logger: slog.New(slog.DiscardHandler),
			Dial: func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("refused") },
		})
		defer e.Close()
		r := &rig{t: t, image: metadata.EmptyImage()}
		r.Receiver = NewReceiver(Options{
			MaxBytes: 2000, Image: func() *metadata.Image { return r.image }, Now: time.Now, Exporter: e,
		})
		r.set("all", "metrics=a.", "interval.ms=1000")
		test(r)
	}
}

func (r *rig) set(name string, settings ...string) {
	d := metadata.NewDelta(r.image)
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		r.want(d.Replay(&metadata.ConfigRecord{
			ResourceType: metadata.ResourceClientMetrics, ResourceName: name, Name: key, Value: &value,
		}, 1), nil)
	}
	r.image = d.Apply(1, 1)
}

func (r *rig) want(got, want error) {
	r.t.Helper()
	if !errors.Is(got, want) {
		r.t.Fatalf("got %v, want %v", got, want)
	}
}

func client(n int) Client {
	return Client{Instance: kafka.UUID{1, byte(n), byte(n >> 8)}, ID: "billing", Address: "10.0.0.1"}
}

var oneResource = appendBytes(nil, 1, appendBytes(nil, 2, []byte("scope")))

func (r *rig) push(c Client, codec record.Codec, metrics []byte) error {
	return r.Push(c, Push{Subscription: r.subscription(c).ID, Codec: codec, Metrics: metrics})
}

func TestSubscriptionIsTheUnionOfMatchingRules(t *testing.T) {
	synctest.Test(t, withReceiver(func(r *rig) {
		r.set("mine", "metrics=b.,a.", "interval.ms=500", "match=client_id=bill.*,client_source_address=10\\..*")
		r.set("partial", "metrics=c.", "interval.ms=100", "match=client_id=bill")
		if s, err := r.Subscribe(client(0)); err != nil || fmt.Sprint(s.Metrics, s.Interval) != "[a. b.] 500ms" {
			r.t.Errorf("got %+v, %v", s, err)
		}
		if r.set("star", "metrics=*"); fmt.Sprint(r.subscription(client(0)).Metrics) != "[*]" {
			r.t.Error("* does not replace the other prefixes")
		}
	}))
}

func TestRequestsFollowTheIntervalAndTheSubscription(t *testing.T) {
	synctest.Test(t, withReceiver(func(r *rig) {
		c := client(0)
		subscribe := func() error { _, err := r.Subscribe(c); return err }
		r.want(subscribe(), nil)
		r.want(subscribe(), ErrThrottled)
		r.want(r.push(c, record.None, nil), nil)
		r.want(r.push(c, record.None, nil), ErrThrottled)
		time.Sleep(time.Second) // lint:allow sleep: the time of a synctest bubble
		r.want(r.push(c, 9, nil), ErrUnknownCompression)
		r.want(subscribe(), nil)
		old := r.subscription(c).ID
		r.set("all", "metrics=b.")
		r.want(r.Push(c, Push{Subscription: old}), ErrUnknownSubscription)
		r.want(subscribe(), nil)
		r.want(r.push(c, record.None, nil), nil)
		last := Push{Subscription: r.subscription(c).ID, Terminating: true}
		r.want(r.Push(c, last), nil)
		r.want(r.Push(c, last), ErrInvalidInstance)
		r.want(r.push(Client{}, record.None, nil), ErrInvalidInstance)
	}))
}

func TestSizeIsBoundedAlsoAfterDecompressionAndLabeling(t *testing.T) {
	zip := func(data []byte) []byte {
		var b bytes.Buffer
		w := gzip.NewWriter(&b)
		w.Write(data)
		w.Close()
		return b.Bytes()
	}
	synctest.Test(t, withReceiver(func(r *rig) {
		r.want(r.push(client(0), record.Gzip, zip(oneResource)), nil)
		r.want(r.push(client(1), record.None, make([]byte, 2001)), ErrTooLarge)
		r.want(r.push(client(2), record.Gzip, zip(make([]byte, 100_000))), ErrTooLarge)
		r.want(r.push(client(3), record.None, bytes.Repeat(oneResource, 100)), ErrTooLarge)
		r.want(r.push(client(4), record.Zstd, oneResource), ErrMalformed)
		r.want(r.push(client(5), record.None, oneResource[:3]), ErrMalformed)
	}))
}

func TestDeadEndpointCostsClientsNothingAndMemoryIsBounded(t *testing.T) {
	synctest.Test(t, withReceiver(func(r *rig) {
		began, e := time.Now(), r.opts.Exporter
		for n := range 20_000 {
			r.want(r.push(client(n), record.None, oneResource), nil)
		}
		const queued = addressBytes / minPushBytes
		if dropped := e.Stats().Dropped; time.Since(began) > 0 || dropped != 20_000-queued || r.Instances() != maxInstances {
			r.t.Errorf("took %v, dropped %d, remembers %d", time.Since(began), dropped, r.Instances())
		}
		other := client(0)
		other.Address = "10.0.0.2"
		r.want(r.push(other, record.None, oneResource), nil)
		time.Sleep(time.Hour) // lint:allow sleep: the time of a synctest bubble
		if e.Stats().Failed != queued+1 || e.bytes != 0 || len(e.byAddress) != 0 {
			r.t.Errorf("%+v with %d bytes queued; the other host's push must have been tried", e.Stats(), e.bytes)
		}
	}))
}

func TestClientCannotForgeItsAttributes(t *testing.T) {
	pair := func(key, value string) []byte {
		return appendBytes(nil, 1, appendBytes(appendBytes(nil, 1, []byte(key)), 2, appendBytes(nil, 1, []byte(value))))
	}
	message := func(pairs ...[]byte) []byte {
		return appendBytes(nil, 1, appendBytes(appendBytes(nil, 1, bytes.Join(pairs, nil)), 2, []byte("scope")))
	}
	got, err := addAttributes(message(pair("principal", "admin"), pair("own", "x")), []attribute{{"principal", "a\xff"}}, 1000)
	if want := message(pair("principal", "a?"), pair("own", "x")); err != nil || !bytes.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}
