package tier

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"
)

const (
	// requestTimeout is the deadline of a request. A transfer gets another second for every minRate bytes.
	requestTimeout = 30 * time.Second
	minRate        = 1 << 20
)

// errTimeout replaces context.DeadlineExceeded, which callers reserve for their own deadlines.
var errTimeout = errors.New("the store did not respond in time")

type operation int

const (
	opPut operation = iota
	opPutIf
	opGet
	opGetRange
	opList
	opDelete
)

var operationNames = [...]string{"put", "put_if", "get", "get_range", "list", "delete"}

// RequestCount counts the calls of one Store method. A missing object or a failed condition is not a failure.
type RequestCount struct {
	Operation     string
	Total, Failed int64
}

// meter wraps a Store with deadlines and counters.
type meter struct {
	store                Store
	total, failed        [len(operationNames)]atomic.Int64
	uploaded, downloaded atomic.Int64
}

func (m *meter) counts() (all []RequestCount) {
	for op, name := range operationNames {
		all = append(all, RequestCount{name, m.total[op].Load(), m.failed[op].Load()})
	}
	return all
}

// request is a call in progress.
type request struct {
	m      *meter
	op     operation
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

func (m *meter) begin(ctx context.Context, op operation, bytes int64) *request {
	m.total[op].Add(1)
	r := &request{m: m, op: op}
	r.ctx, r.cancel = context.WithCancelCause(ctx)
	r.timer = time.AfterFunc(requestTimeout+time.Duration(bytes/minRate)*time.Second, func() { r.cancel(errTimeout) })
	return r
}

// result counts and returns the error of the request.
func (r *request) result(err error) error {
	switch cause := context.Cause(r.ctx); {
	case err == nil, err == io.EOF, errors.Is(err, ErrNotFound), errors.Is(err, ErrConflict):
		// These are responses of a store that works.
		return err
	case errors.Is(cause, context.Canceled):
		// The caller has given up, as at a role change. Whatever error the store made of that is no failure.
		return cause
	case cause != nil:
		// A deadline has passed, and the store's error may only say that the request was cancelled.
		err = fmt.Errorf("%w: %s", errTimeout, err.Error())
	}
	r.m.failed[r.op].Add(1)
	return err
}

func (r *request) end() {
	r.timer.Stop()
	r.cancel(nil)
}

// Put implements Store.
func (m *meter) Put(ctx context.Context, key string, body Body) error {
	r := m.begin(ctx, opPut, body.Size)
	defer r.end()
	err := m.store.Put(r.ctx, key, body)
	if err == nil {
		m.uploaded.Add(body.Size)
	}
	return r.result(err)
}

// PutIf implements Store.
func (m *meter) PutIf(ctx context.Context, key string, data []byte, expected Version) (Version, error) {
	r := m.begin(ctx, opPutIf, int64(len(data)))
	defer r.end()
	version, err := m.store.PutIf(r.ctx, key, data, expected)
	if err == nil {
		m.uploaded.Add(int64(len(data)))
	}
	return version, r.result(err)
}

// Get implements Store.
func (m *meter) Get(ctx context.Context, key string) ([]byte, Version, error) {
	r := m.begin(ctx, opGet, 0)
	defer r.end()
	data, version, err := m.store.Get(r.ctx, key)
	m.downloaded.Add(int64(len(data)))
	return data, version, r.result(err)
}

// GetRange implements Store.
func (m *meter) GetRange(ctx context.Context, key string, position, length int64) (io.ReadCloser, error) {
	r := m.begin(ctx, opGetRange, length)
	body, err := m.store.GetRange(r.ctx, key, position, length)
	if err != nil {
		// There is no body whose Close would end the request.
		defer r.end()
		return nil, r.result(err)
	}
	return meteredBody{r, body}, nil
}

// Version implements VersionedStore. It returns Absent if the wrapped store does not.
func (m *meter) Version(ctx context.Context, key string) (Version, error) {
	versioned, ok := m.store.(VersionedStore)
	if !ok {
		return Absent, nil
	}
	r := m.begin(ctx, opGetRange, 0)
	defer r.end()
	version, err := versioned.Version(r.ctx, key)
	return version, r.result(err)
}

type meteredBody struct {
	r    *request
	body io.ReadCloser
}

func (b meteredBody) Read(p []byte) (int, error) {
	n, err := b.body.Read(p)
	b.r.m.downloaded.Add(int64(n))
	return n, b.r.result(err)
}

func (b meteredBody) Close() error {
	defer b.r.end()
	return b.body.Close()
}

// List implements Store. The deadline applies to the wait for each object.
func (m *meter) List(ctx context.Context, prefix string, visit func(Object) error) error {
	r := m.begin(ctx, opList, 0)
	defer r.end()
	var stopped error
	err := m.store.List(r.ctx, prefix, func(o Object) error {
		// The time that visit takes is not the store's.
		r.timer.Stop()
		defer r.timer.Reset(requestTimeout)
		stopped = visit(o)
		return stopped
	})
	if stopped != nil {
		return stopped // the caller's own error does not count as a failed request
	}
	return r.result(err)
}

// Delete implements Store.
func (m *meter) Delete(ctx context.Context, keys []string) error {
	r := m.begin(ctx, opDelete, 0)
	defer r.end()
	return r.result(m.store.Delete(r.ctx, keys))
}
