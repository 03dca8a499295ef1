package rpc

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/saturate"
)

// SASLError reports that the peer rejected the credentials, or that none could be obtained.
type SASLError struct {
	Mechanism string
	Err       error
}

func (e *SASLError) Error() string {
	return fmt.Sprintf("SASL authentication with %s failed: %v", e.Mechanism, e.Err)
}

func (e *SASLError) Unwrap() error { return e.Err }

// authenticate starts a SASL session, or renews it (KIP-368). The caller holds c.writing, because no other request may
// come between the messages of the exchange.
func (c *Conn) authenticate(ctx context.Context) error {
	mechanism := c.opts.SASL()
	rejected := func(err error) error { return &SASLError{Mechanism: mechanism.Name(), Err: err} }
	session, message, err := mechanism.Authenticate(ctx, c.address)
	if err != nil {
		return rejected(err)
	}
	handshake := &kmsg.SASLHandshakeResponse{}
	if err := c.exchange(ctx, &kmsg.SASLHandshakeRequest{Mechanism: mechanism.Name()}, handshake); err != nil {
		return err
	}
	const illegalSASLState = 34
	switch handshake.ErrorCode {
	case 0:
	case illegalSASLState:
		return rejected(fmt.Errorf("the listener at %s does not use SASL", c.address))
	default:
		return rejected(fmt.Errorf("the listener at %s has only the mechanisms %s", c.address,
			strings.Join(handshake.SupportedMechanisms, ", ")))
	}
	for done := false; !done || len(message) > 0; {
		sent, resp := time.Now(), &kmsg.SASLAuthenticateResponse{}
		if err := c.exchange(ctx, &kmsg.SASLAuthenticateRequest{SASLAuthBytes: message}, resp); err != nil {
			return err
		}
		if resp.ErrorCode != 0 {
			return rejected(fmt.Errorf("%s (error code %d)", *cmp.Or(resp.ErrorMessage, new("rejected")), resp.ErrorCode))
		}
		c.renewAt = time.Time{}
		if resp.SessionLifetimeMillis > 0 {
			c.renewAt = sent.Add(saturate.Millis(resp.SessionLifetimeMillis) / 4 * 3)
		}
		if message = nil; !done {
			if done, message, err = session.Challenge(resp.SASLAuthBytes); err != nil {
				return rejected(err)
			}
		}
	}
	return nil
}

// exchange sends one request of the SASL exchange and decodes its response into resp. The caller holds c.writing.
func (c *Conn) exchange(ctx context.Context, req kmsg.Request, resp kmsg.Response) error {
	version, err := c.pick(req, -1)
	if err != nil {
		return err
	}
	req.SetVersion(version)
	resp.SetVersion(version)
	call := newCall(req, nil)
	if err := c.write(ctx, call, req); err != nil {
		return err
	}
	body, err := c.await(ctx, call)
	if err != nil {
		return err
	}
	return c.decode(resp, body)
}
