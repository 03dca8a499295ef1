// Package s3server runs a real S3 server, versitygw, behind a proxy that injects faults. The first use builds the
// server, so tests that need it must have a build tag.
package s3server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// The only bucket and account of a Server.
const (
	Bucket    = "stele"
	Region    = "us-east-1"
	AccessKey = "stele-test"
	SecretKey = "stele-test-secret"
)

// A Fault handles a request in place of the proxy. It may pass the request, changed or not, to next.
type Fault func(w http.ResponseWriter, r *http.Request, next http.Handler)

// Server is a running S3 server. It is safe for concurrent use.
type Server struct {
	// Endpoint is the URL of the proxy, and Direct that of the server.
	Endpoint, Direct string
	// Dir has one file per object.
	Dir string

	process *harness.Process
	proxy   *http.Server
	fault   atomic.Pointer[Fault]
}

// Binary returns the path of the server's program. The first call on a machine downloads and builds it.
func Binary(ctx context.Context) (string, error) { return install(ctx, "versitygw.sh") }

// LockTools returns the directory with the programs minio and rclone. The first call on a machine needs micromamba.
func LockTools(ctx context.Context) (string, error) { return install(ctx, "minio.sh") }

// install runs a script of this package, and returns the path that it prints.
func install(ctx context.Context, name string) (string, error) {
	script, err := reference.Script()
	if err != nil {
		return "", err
	}
	resolve := exec.CommandContext(ctx, filepath.Join(filepath.Dir(script), "..", "s3server", name))
	resolve.Stderr = os.Stderr
	path, err := resolve.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return strings.TrimSpace(string(path)), nil
}

// Start starts a server with its data and log in dir, and a proxy on a free port of host. It sets the AWS credentials
// in the environment of this process, which child processes inherit.
func Start(ctx context.Context, dir, host string) (*Server, error) {
	binary, err := Binary(ctx)
	if err != nil {
		return nil, err
	}
	return start(ctx, dir, host, func(addr, root string) *exec.Cmd {
		return exec.Command(binary, "--quiet", "--keep-alive", "--access", AccessKey, "--secret", SecretKey, "--port", addr, "posix", root)
	})
}

// StartLocked is like Start, but runs MinIO with a bucket in which nobody can delete a version of an object for a day. The files
// in Dir are then MinIO's own.
func StartLocked(ctx context.Context, dir, host, bucket string) (*Server, error) {
	tools, err := LockTools(ctx)
	if err != nil {
		return nil, err
	}
	s, err := start(ctx, dir, host, func(addr, root string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(tools, "minio"), "server", "--quiet", "--address", addr, root)
		cmd.Env = []string{"MINIO_ROOT_USER=" + AccessKey, "MINIO_ROOT_PASSWORD=" + SecretKey, "MINIO_BROWSER=off", "HOME=" + dir}
		return cmd
	})
	if err != nil {
		return nil, err
	}
	if err := s.createLockedBucket(ctx, bucket); err != nil {
		s.Stop()
		return nil, fmt.Errorf("create the bucket %s: %w", bucket, err)
	}
	return s, nil
}

func (s *Server) createLockedBucket(ctx context.Context, bucket string) error {
	login := credentials.NewStaticV4(AccessKey, SecretKey, "")
	client, err := minio.New(strings.TrimPrefix(s.Direct, "http://"), &minio.Options{Creds: login, Region: Region})
	if err != nil {
		return err
	}
	// The client retries while the server is still starting.
	if err := client.MakeBucket(ctx, bucket, minio.MakeBucketOptions{ObjectLocking: true}); err != nil {
		return err
	}
	return client.SetObjectLockConfig(ctx, bucket, new(minio.Compliance), new(uint(1)), new(minio.Days))
}

func start(ctx context.Context, dir, host string, command func(addr, root string) *exec.Cmd) (*Server, error) {
	port, err := harness.ReservePort()
	if err != nil {
		return nil, err
	}
	addr, root := fmt.Sprint("127.0.0.1:", port), filepath.Join(dir, "s3")
	s := &Server{Direct: "http://" + addr, Dir: filepath.Join(root, Bucket)}
	if err := errors.Join(os.MkdirAll(s.Dir, 0o755), os.Setenv("AWS_ACCESS_KEY_ID", AccessKey),
		os.Setenv("AWS_SECRET_ACCESS_KEY", SecretKey), os.Unsetenv("AWS_SESSION_TOKEN")); err != nil {
		return nil, err
	}
	s.process, err = harness.StartProcess(command(addr, root), filepath.Join(dir, "s3.log"))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	err = harness.Poll(ctx, 20*time.Millisecond, func() error {
		conn, err := net.Dial("tcp", addr)
		if err == nil {
			conn.Close()
		}
		return err
	})
	var listener net.Listener
	if err == nil {
		listener, err = net.Listen("tcp", net.JoinHostPort(host, "0"))
	}
	if err != nil {
		s.process.Kill()
		return nil, fmt.Errorf("start the S3 server (see %s/s3.log): %w", dir, err)
	}
	s.serve(listener, addr)
	return s, nil
}

func (s *Server) serve(listener net.Listener, backend string) {
	quiet := log.New(io.Discard, "", 0)
	next := &httputil.ReverseProxy{
		// The Host header stays, because the signature covers it.
		Rewrite:   func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = "http", backend },
		Transport: &http.Transport{DisableCompression: true, DisableKeepAlives: true}, ErrorLog: quiet,
	}
	s.Endpoint = "http://" + listener.Addr().String()
	s.proxy = &http.Server{ErrorLog: quiet, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if fault := s.fault.Load(); fault != nil && *fault != nil {
			(*fault)(w, r, next)
		} else {
			next.ServeHTTP(w, r)
		}
	})}
	go s.proxy.Serve(listener) //nolint:errcheck // returns when Stop closes it
}

// Stop stops the proxy and the server.
func (s *Server) Stop() {
	_ = s.proxy.Close()
	s.process.Kill()
}

// Settings returns the settings of a node that stores below prefix, through the proxy.
func (s *Server) Settings(prefix string) []string {
	return []string{
		"remote.log.storage.system.enable=true", "remote.log.storage.url=s3://" + Bucket + "/" + prefix,
		"remote.log.storage.s3.endpoint=" + s.Endpoint,
	}
}

// Inject applies fault to all later requests. nil ends the fault.
func (s *Server) Inject(fault Fault) { s.fault.Store(&fault) }

// Unavailable responds with status 503.
func Unavailable(w http.ResponseWriter, r *http.Request, _ http.Handler) {
	_, _ = io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(http.StatusServiceUnavailable)
	fmt.Fprint(w, "<Error><Code>SlowDown</Code><Message>injected fault</Message></Error>")
}

// LoseResponse lets a request take effect, and closes the connection instead of responding.
func LoseResponse(_ http.ResponseWriter, r *http.Request, next http.Handler) {
	next.ServeHTTP(discard{}, r)
	panic(http.ErrAbortHandler)
}

type discard struct{}

func (discard) Header() http.Header         { return http.Header{} }
func (discard) Write(p []byte) (int, error) { return len(p), nil }
func (discard) WriteHeader(int)             {}

// Corrupt flips a bit in the body of a PUT request.
func Corrupt(w http.ResponseWriter, r *http.Request, next http.Handler) {
	if r.Method == http.MethodPut {
		r.Body = &flipper{ReadCloser: r.Body}
	}
	next.ServeHTTP(w, r)
}

type flipper struct {
	io.ReadCloser
	done bool
}

func (f *flipper) Read(p []byte) (int, error) {
	n, err := f.ReadCloser.Read(p)
	if n > 0 && !f.done {
		p[0], f.done = p[0]^1, true
	}
	return n, err
}

// Every applies fault to every nth request.
func Every(n int64, fault Fault) Fault {
	var count atomic.Int64
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if count.Add(1)%n == 0 {
			fault(w, r, next)
		} else {
			next.ServeHTTP(w, r)
		}
	}
}
