package command

import (
	"os"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/security/authn"
)

// Listener is what every client must know about a listener. It has no secret.
type Listener struct {
	Bootstrap, Protocol string
	Mechanism           string // "" without SCRAM
	Authorities         string // in PEM; "" without TLS, or for the CAs of the operating system
}

// OwnListener returns the listener that the command uses. The client settings must have been loaded.
func (e *Env) OwnListener() (listener Listener, err error) {
	given, _, err := e.ClientProperties()
	if err != nil {
		return listener, err
	}
	given, err = config.ExpandClient(given, config.Sources{Env: os.Environ(), ReadFile: os.ReadFile})
	if err != nil {
		return listener, err
	}
	credentials, err := authn.NewClient(given, authn.Env{})
	if err != nil {
		return listener, err
	}
	defer credentials.Close()
	return Listener{
		Bootstrap: strings.Join(e.Settings.Bootstrap, ","), Protocol: credentials.Protocol.String(),
		Mechanism: e.ScramMechanism(), Authorities: credentials.TrustedPEM(),
	}, nil
}

// ScramMechanism returns the mechanism with which the command logs in, or "" if that is not SCRAM.
func (e *Env) ScramMechanism() string {
	if len(e.Settings.SASL) == 0 || !strings.HasPrefix(e.Settings.SASL[0].Name(), "SCRAM-") {
		return ""
	}
	return e.Settings.SASL[0].Name()
}

// ScramMechanisms returns the mechanisms of a new user: the one that is known to be enabled, or else both.
func (e *Env) ScramMechanisms() []kadm.ScramMechanism {
	both := []kadm.ScramMechanism{kadm.ScramSha512, kadm.ScramSha256}
	own := e.ScramMechanism()
	return slices.DeleteFunc(both, func(m kadm.ScramMechanism) bool { return own != "" && m.String() != own })
}
