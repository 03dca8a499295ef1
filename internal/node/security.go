package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

const (
	// reloadInterval is how often the files of secured listeners are compared with those in use. Comparing contents
	// works however a file is replaced, also through the symbolic links of a Kubernetes secret.
	reloadInterval = time.Second
	// maxCredentialFile limits key stores, keytabs and the like, in bytes.
	maxCredentialFile = 16 << 20
	// A certificate is reported as expiring in the last expiryNotice of its validity, or in the last fifth if that is
	// shorter. Short-lived certificates are usually renewed after two thirds.
	expiryNotice = 30 * 24 * time.Hour
	// problemRepeat is the interval at which a lasting problem is recorded again.
	problemRepeat = time.Hour
)

// dialers holds one dialer for each listener to which a node sends requests.
type dialers struct {
	controller  wire.Dialer // controller.listener.names
	interBroker wire.Dialer // inter.broker.listener.name
}

// listenerSecurity holds the listeners that use TLS or SASL, and the problems that have been reported for them.
type listenerSecurity struct {
	listeners []*authn.Listener // fixed after loadSecurity
	// reloading is held from reading the settings until they are applied, so that older ones cannot replace newer ones.
	reloading sync.Mutex

	mu       sync.Mutex // a leaf
	reported map[string]reportedProblem
}

type reportedProblem struct {
	cause string
	at    time.Time
}

// secured returns the named listener, or nil if it uses neither TLS nor SASL.
func (n *Node) secured(name string) *authn.Listener {
	at := slices.IndexFunc(n.security.listeners, func(l *authn.Listener) bool { return l.Name() == name })
	if at < 0 {
		return nil
	}
	return n.security.listeners[at]
}

// listenerUses returns the listeners that the node binds or connects to.
func (n *Node) listenerUses() (uses []authn.ListenerOptions, controller string) {
	c := n.config
	if names := c.List("controller.listener.names"); len(names) > 0 {
		controller = strings.ToUpper(names[0])
		uses = append(uses, authn.ListenerOptions{
			Name: controller, Controller: true, Connect: true, Mechanism: c.String("sasl.mechanism.controller.protocol"),
		})
	}
	for _, l := range c.ControllerListeners() {
		if l.Name == controller {
			uses[0].Accept = c.HasRole("controller")
		} else if c.HasRole("controller") {
			uses = append(uses, authn.ListenerOptions{Name: l.Name, Controller: true, Accept: true})
		}
	}
	for _, l := range c.ClientListeners() {
		if c.HasRole("broker") {
			uses = append(uses, authn.ListenerOptions{
				Name: l.Name, Accept: true, Connect: l.Name == c.InterBrokerListener(),
				Mechanism: c.String("sasl.mechanism.inter.broker.protocol"),
			})
		}
	}
	for i := range uses {
		uses[i].Protocol, _ = c.SecurityProtocol(uses[i].Name) // validated by Parse
	}
	if c.String("http.security.protocol") == "SSL" && c.String("http.listen") != "" {
		uses = append(uses, authn.ListenerOptions{Name: config.HTTPListener, Protocol: config.SSL, Accept: true})
	}
	return uses, controller
}

// loadSecurity loads the certificates and credentials of all listeners, and creates the dialers.
func (n *Node) loadSecurity() error {
	uses, controller := n.listenerUses()
	n.security.reported = map[string]reportedProblem{}
	for _, o := range uses {
		if o.Protocol == config.Plaintext {
			continue
		}
		o.ClusterID, o.Metadata = n.plan.ClusterID, n.credentials
		o.Env = n.securityEnv()
		l, err := authn.NewListener(o, n.config)
		if err != nil {
			return err
		}
		n.onStop(l.Close)
		n.security.listeners = append(n.security.listeners, l)
		n.logSecurityWarnings(l)
	}
	n.dialers = dialers{controller: n.dialer(controller), interBroker: n.dialer(n.config.InterBrokerListener())}
	n.warnOfUnusedSecurity(uses)
	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	for _, l := range n.security.listeners {
		watching.Go(func() { every(ctx, func() { n.reloadListener(l) }) })
		// Separately, so that a slow OAuth server does not delay a new certificate.
		watching.Go(func() { every(ctx, func() { n.refreshSigningKeys(ctx, l) }) })
	}
	n.onStop(func() {
		cancel()
		watching.Wait()
	})
	return nil
}

func (n *Node) securityEnv() authn.Env {
	return authn.Env{ReadFile: n.readCredentialFile, ReadDir: n.fs.ReadDir, Dial: n.opts.Dial}
}

// every calls f at once and then at reloadInterval, until ctx is done.
func every(ctx context.Context, f func()) {
	ticker := time.NewTicker(reloadInterval)
	defer ticker.Stop()
	for {
		f()
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// warnOfUnusedSecurity logs TLS and SASL settings that no listener uses, since their operator believes the node secured.
func (n *Node) warnOfUnusedSecurity(uses []authn.ListenerOptions) {
	// The first entry of a name counts, so this one applies only if the HTTP listener has no TLS.
	uses = append(slices.Clip(uses), authn.ListenerOptions{Name: config.HTTPListener, Protocol: config.Plaintext})
	for kind, used := range map[string]func(config.SecurityProtocol) bool{
		"ssl.": config.SecurityProtocol.TLS, "sasl.": config.SecurityProtocol.SASL,
	} {
		anyUses := slices.ContainsFunc(uses, func(o authn.ListenerOptions) bool { return used(o.Protocol) })
		for _, name := range n.config.GivenNames() {
			d, ok := config.LookupBroker(name)
			if !ok || !d.IsListenerSecurity() || !strings.Contains("."+name, "."+kind) {
				continue
			}
			// A prefix may also name a listener of other nodes, in a file that all nodes share.
			at := slices.IndexFunc(uses, func(o authn.ListenerOptions) bool { return o.Name == config.ListenerOf(name) })
			if at >= 0 && !used(uses[at].Protocol) {
				n.logger.Warn("setting ignored", "name", name, "cause", "the security protocol of its listener does not "+
					"use it; see listener.security.protocol.map and http.security.protocol")
			} else if !anyUses {
				n.logger.Warn("setting ignored", "name", name,
					"cause", "no listener has a security protocol that uses it; see listener.security.protocol.map")
			}
		}
	}
}

func (n *Node) logSecurityWarnings(l *authn.Listener) {
	for _, warning := range l.Warnings() {
		n.logger.Warn("security configuration warning", "listener", l.Name(), "cause", warning)
	}
}

// readCredentialFile reads a file that a dynamic setting may name, so it rejects devices, pipes and huge files.
func (n *Node) readCredentialFile(name string) ([]byte, error) {
	info, err := n.fs.Stat(name)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > maxCredentialFile {
		return nil, fmt.Errorf("%s is not a regular file of at most %d bytes", name, maxCredentialFile)
	}
	return vfs.ReadFile(n.fs, name)
}

// credentials returns the metadata with which listeners authenticate. Until the node has caught up, it has no users:
// stale metadata could contain a deleted one. Broker listeners authenticate only after that.
func (n *Node) credentials() *metadata.Image {
	if image := n.acls.newest(); image != nil {
		return image
	}
	return metadata.EmptyImage()
}

// dialer returns the dialer for connections to a listener of other nodes.
func (n *Node) dialer(name string) wire.Dialer {
	l := n.secured(name)
	if l == nil || l.Client() == nil {
		return wire.Dialer{Transport: n.opts.Dial}
	}
	d := wire.Dialer{
		Transport: func(ctx context.Context, network, address string) (net.Conn, error) {
			return l.Client().Dialer(n.opts.Dial)(ctx, network, address)
		},
		OnError: func(address string, err error) {
			if _, rejected := errors.AsType[*wire.SASLError](err); rejected || authn.RejectedByTLS(err) {
				n.reportProblem(ledger.PeerRejected, ledger.SecurityInfo{Listener: name, Address: address}, err)
			}
		},
	}
	if l.Client().SASL != nil {
		d.SASL = func() sasl.Mechanism { return l.Client().SASL }
	}
	return d
}

// settings returns the static settings with the dynamic ones of this node, as far as it knows them.
func (n *Node) settings() config.Layers {
	if image := n.acls.newest(); image != nil {
		return broker.Layers(image, n.config, n.id)
	}
	return config.Layers{Static: n.config}
}

// checkSecurityChange returns an error if a listener could not be loaded with the proposed dynamic settings.
func (n *Node) checkSecurityChange(proposed config.Layers, changed []string) error {
	for _, name := range changed {
		if listener := config.ListenerOf(name); listener != "" && n.secured(listener) == nil {
			return fmt.Errorf("%s would have no effect: this node has no such listener with TLS or SASL", name)
		}
	}
	for _, l := range n.security.listeners {
		affected := slices.ContainsFunc(changed, func(name string) bool {
			listener := config.ListenerOf(name)
			return listener == l.Name() || listener == "" // a setting without a prefix applies to every listener
		})
		if !affected {
			continue
		}
		if err := l.Check(proposed); err != nil {
			return err
		}
	}
	return nil
}

// reloadListener applies changed files and dynamic settings, and reports certificates that expire.
func (n *Node) reloadListener(l *authn.Listener) {
	n.security.reloading.Lock()
	replaced, err := l.Reload(n.settings())
	n.security.reloading.Unlock()
	n.reportProblem(ledger.ReloadRejected, ledger.SecurityInfo{Listener: l.Name()}, err)
	if replaced {
		info := ledger.SecurityInfo{Listener: l.Name()}
		if certificates := l.Certificates(); len(certificates) > 0 {
			info.Subject, info.Expires = certificates[0].Subject, certificates[0].NotAfter.Format(time.RFC3339)
		}
		ledger.Record(n.logger, ledger.Entry{Reason: ledger.CredentialsReloaded, Info: info})
		n.logSecurityWarnings(l)
	}
	for _, c := range l.Certificates() {
		info := ledger.SecurityInfo{Listener: l.Name(), Subject: c.Subject, Expires: c.NotAfter.Format(time.RFC3339)}
		cause := fmt.Errorf("the certificate %s in the %s is valid until %s; replace the file, which is then reloaded",
			c.Subject, c.Store, info.Expires)
		if time.Until(c.NotAfter) < 0 {
			n.reportProblem(ledger.CertificateExpired, info, cause)
		} else if expiring(c) {
			n.reportProblem(ledger.CertificateExpiring, info, cause)
		}
	}
}

// expiring reports whether a certificate has expired or expires soon; see expiryNotice.
func expiring(c authn.Certificate) bool {
	return time.Until(c.NotAfter) < min(expiryNotice, c.NotAfter.Sub(c.NotBefore)/5)
}

// addStatus adds the certificates and the controller's vote to a broker's status.
func (n *Node) addStatus(status *wire.NodeStatus) {
	for _, l := range n.security.listeners {
		for _, c := range l.Certificates() {
			if expiring(c) {
				status.Expiring = append(status.Expiring,
					wire.Certificate{Listener: l.Name(), Store: c.Store, Subject: c.Subject, NotAfter: c.NotAfter})
			}
		}
	}
	status.KRaftVersion = n.broker.KRaftVersion()
	if n.host != nil && !n.host.Status().Voting {
		status.WithoutVote = n.ownController()
	}
}

func (n *Node) refreshSigningKeys(ctx context.Context, l *authn.Listener) {
	if err := l.RefreshKeys(ctx); ctx.Err() == nil {
		n.reportProblem(ledger.SigningKeysUnavailable, ledger.SecurityInfo{Listener: l.Name()}, err)
	}
}

// reportProblem records an event unless the same problem was recorded recently. A nil err ends the problem.
func (n *Node) reportProblem(reason ledger.Reason, info ledger.SecurityInfo, err error) {
	s, key := &n.security, fmt.Sprint(reason, info.Listener, info.Address, info.Subject)
	s.mu.Lock()
	last := s.reported[key]
	// Errors of connections differ in ports and times, so a new text alone is no new problem.
	fresh := err != nil && (time.Since(last.at) >= problemRepeat ||
		last.cause != err.Error() && (reason == ledger.ReloadRejected || time.Since(last.at) >= time.Minute))
	if err == nil {
		delete(s.reported, key)
	} else if fresh {
		s.reported[key] = reportedProblem{err.Error(), time.Now()}
	}
	s.mu.Unlock()
	if fresh {
		ledger.Record(n.logger, ledger.Entry{Reason: reason, Cause: err.Error(), Info: info})
	}
}

var metricCertificateExpiry = nodeMetrics.Gauge("stele_certificate_expiry_timestamp_seconds",
	"Unix time at which a listener's certificate, or a CA certificate that it depends on, expires.", "")

func (n *Node) collectCertificates(sink telemetry.Sink) {
	for _, l := range n.security.listeners {
		for _, c := range l.Certificates() {
			sink.Value(metricCertificateExpiry, float64(c.NotAfter.Unix()), "listener", l.Name(), "store", c.Store,
				"subject", c.Subject)
		}
	}
}
