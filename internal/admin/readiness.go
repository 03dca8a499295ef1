package admin

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"
)

// HTTPPortOffset leads from a node's client port to its HTTP port, in the defaults and in the settings of `stele init`.
const HTTPPortOffset = 9644 - 9092

// NotReadyError is the response of a node that is running, but not ready. It lists what the node waits for.
type NotReadyError string

func (e NotReadyError) Error() string { return string(e) }

// ProbeReadiness requests a node's /readyz at url. The error is a NotReadyError if the node has responded.
func ProbeReadiness(ctx context.Context, url string) error {
	// The certificate may be for another name of the node, and the request has no credentials.
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true,
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 4<<10))
	switch {
	case err != nil || resp.StatusCode == http.StatusOK:
		return err
	case resp.StatusCode == http.StatusServiceUnavailable:
		return NotReadyError(body)
	}
	return errors.New(string(body))
}

// ExplainStart returns why the first of some brokers (host:port) does not serve clients although its process is running. It
// returns nil within two seconds if no such node responds on its usual HTTP port.
func ExplainStart(brokers []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), connectTimeout)
	defer cancel()
	waitsFor := make([]NotReadyError, len(brokers))
	var all sync.WaitGroup
	for i, address := range brokers {
		all.Go(func() {
			host, portText, _ := net.SplitHostPort(address) // a malformed address fails below
			port, _ := strconv.Atoi(portText)
			for _, scheme := range []string{"https://", "http://"} {
				err := ProbeReadiness(ctx, scheme+net.JoinHostPort(host, strconv.Itoa(port+HTTPPortOffset))+"/readyz")
				if errors.As(err, &waitsFor[i]) {
					return
				}
			}
		})
	}
	all.Wait()
	for i, reasons := range waitsFor {
		if reasons != "" {
			return fmt.Errorf("the node at %s is running, but does not serve clients yet: %s", brokers[i],
				strings.ReplaceAll(strings.TrimSpace(string(reasons)), "\n", "; "))
		}
	}
	return nil
}
