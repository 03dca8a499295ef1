package main

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// exchange sends a request on a new connection and returns the response without its length prefix. The correlation ID
// is always 1.
func exchange(addr string, req kmsg.Request, version int16) ([]byte, error) {
	c, err := harness.Dial(addr, "recorder", 10*time.Second)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	req.SetVersion(version)
	if _, err := c.Send(req); err != nil {
		return nil, err
	}
	response, err := c.ReadFrame()
	if err != nil {
		return nil, fmt.Errorf("%s version %d: %w", kmsg.NameForKey(req.Key()), version, err)
	}
	return response, nil
}

// decode parses a response returned by exchange.
func decode(req kmsg.Request, version int16, response []byte) (kmsg.Response, error) {
	req.SetVersion(version)
	resp := req.ResponseKind()
	resp.SetVersion(version)
	header := 4
	// The ApiVersions response header has no tagged fields in any version.
	if req.IsFlexible() && req.Key() != 18 {
		if response[4] != 0 {
			return nil, fmt.Errorf("tags in a response header: %x", response[:16])
		}
		header = 5
	}
	return resp, resp.ReadFrom(response[header:])
}
