package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// securityPart authenticates and authorizes: it keeps the TLS and SASL state of the listeners current, supplies the
// dialers with this node's own credentials, and holds the authorizer.
type securityPart struct {
	*shared

	authorizer security.Authorizer // never nil once the listeners are open
	acls       aclSources
	denials    atomic.Int64

	dialers   dialers
	listeners []*authn.Listener // those that use TLS or SASL; fixed after load
	// reloading is held from reading the settings until they are applied, so that older ones cannot replace newer ones.
	reloading sync.Mutex

	mu       sync.Mutex // a leaf; guards reported
	reported map[string]reportedProblem
}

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
	controller  rpc.Dialer // controller.listener.names
	interBroker rpc.Dialer // inter.broker.listener.name
}

type reportedProblem struct {
	cause string
	at    time.Time
}

// secured returns the named listener, or nil if it uses neither TLS nor SASL.
func (s *securityPart) secured(name string) *authn.Listener {
	at := slices.IndexFunc(s.listeners, func(l *authn.Listener) bool { return l.Name() == name })
	if at < 0 {
		return nil
	}
	return s.listeners[at]
}

// certificateListener returns controller.certificate.listener.name in upper case, or "".
func (s *securityPart) certificateListener() string {
	return strings.ToUpper(strings.TrimSpace(s.config.String(config.ControllerCertificateListenerName)))
}

// logsInByCertificate reports whether this node uses the certificateListener for its connections to controllers. That depends on
// a second setting, so that all nodes can accept certificates before the first node presents one.
func (s *securityPart) logsInByCertificate() bool {
	name := s.certificateListener()
	return name != "" && name == s.config.InterBrokerListener()
}

// describeNodeLogin returns the state of the certificateListener, or nil if there is none.
func (s *securityPart) describeNodeLogin() *extension.NodeLogin {
	l := s.secured(s.certificateListener())
	if l == nil {
		return nil
	}
	login := &extension.NodeLogin{Trusted: l.TrustedSubjects(), HasPassword: s.config.IsSet(config.SASLJAASConfig)}
	if s.logsInByCertificate() {
		login.Issuer = l.Certificates()[0].Issuer.String()
	}
	return login
}

// checkCertificateListener returns an error if controller.certificate.listener.name would not authenticate nodes.
func (s *securityPart) checkCertificateListener(controller string) error {
	name := s.certificateListener()
	if name == "" {
		return nil
	}
	setting := config.ControllerCertificateListenerName.Name()
	if l := s.secured(name); l == nil || l.Server() == nil || !l.Server().LogsInByCertificate() {
		return fmt.Errorf("%s: %s must be a listener with the protocol SSL and ssl.client.auth=required", setting, name)
	}
	if protocol, _ := s.config.SecurityProtocol(controller); !protocol.TLS() {
		return fmt.Errorf("%s: the controller listener %s must have the protocol SSL or SASL_SSL", setting, controller)
	}
	return nil
}

// listenerUses returns the listeners that the node binds or connects to.
func (s *securityPart) listenerUses() (uses []authn.ListenerOptions, controller string) {
	c := s.config
	if names := c.List(config.ControllerListenerNames); len(names) > 0 {
		controller = strings.ToUpper(names[0])
		uses = append(uses, authn.ListenerOptions{
			Name: controller, Controller: true, Connect: !s.logsInByCertificate(),
			Mechanism: c.String(config.SASLMechanismControllerProtocol),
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
				Mechanism: c.String(config.SASLMechanismInterBrokerProtocol),
			})
		}
	}
	// A dedicated controller does not bind that listener, but needs its stores.
	if name := s.certificateListener(); name != "" && !c.HasRole("broker") {
		uses = append(uses, authn.ListenerOptions{Name: name, Accept: true, Connect: true})
	}
	for i := range uses {
		uses[i].Protocol, _ = c.SecurityProtocol(uses[i].Name) // validated by Parse
	}
	servesHTTP := c.String(config.HTTPListen) != "" || c.String(config.SchemaRegistryListen) != ""
	if c.String(config.HTTPSecurityProtocol) == "SSL" && servesHTTP {
		uses = append(uses, authn.ListenerOptions{Name: config.HTTPListener, Protocol: config.SSL, Accept: true})
	}
	return uses, controller
}

// load loads the certificates and credentials of all listeners, and creates the dialers.
func (s *securityPart) load() error {
	uses, controller := s.listenerUses()
	s.reported = map[string]reportedProblem{}
	for _, o := range uses {
		if o.Protocol == config.Plaintext {
			continue
		}
		o.ClusterID, o.Metadata = s.data.ClusterID, s.credentials
		o.Env = s.securityEnv()
		l, err := authn.NewListener(o, s.config)
		if err != nil {
			return err
		}
		s.onStop(l.Close)
		s.listeners = append(s.listeners, l)
		s.logSecurityWarnings(l)
	}
	if err := s.checkCertificateListener(controller); err != nil {
		return err
	}
	s.dialers = dialers{controller: s.dialer(controller), interBroker: s.dialer(s.config.InterBrokerListener())}
	if s.logsInByCertificate() {
		l := s.secured(s.certificateListener())
		s.dialers.controller = s.dialerOf(controller, func() *authn.Client { return l.Client().AsNode() })
	}
	s.warnOfUnusedSecurity(uses)
	var watchers []func(context.Context)
	for _, l := range s.listeners {
		watchers = append(watchers, func(ctx context.Context) { every(ctx, func() { s.reloadListener(l) }) })
		// Separately, so that a slow OAuth server does not delay a new certificate.
		watchers = append(watchers, func(ctx context.Context) { every(ctx, func() { s.refreshSigningKeys(ctx, l) }) })
	}
	s.runUntilStop(watchers...)
	return nil
}

func (s *securityPart) securityEnv() authn.Env {
	return authn.Env{ReadFile: s.readCredentialFile, ReadDir: s.fs.ReadDir, Dial: s.opts.Dial}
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

// warnOfUnusedSecurity logs TLS and SASL settings that no listener uses, since their operator believes the node
// secured.
func (s *securityPart) warnOfUnusedSecurity(uses []authn.ListenerOptions) {
	// The first entry of a name counts, so this one applies only if the HTTP listener has no TLS.
	uses = append(slices.Clip(uses), authn.ListenerOptions{Name: config.HTTPListener, Protocol: config.Plaintext})
	for kind, used := range map[string]func(config.SecurityProtocol) bool{
		"ssl.": config.SecurityProtocol.TLS, "sasl.": config.SecurityProtocol.SASL,
	} {
		anyUses := slices.ContainsFunc(uses, func(o authn.ListenerOptions) bool { return used(o.Protocol) })
		for _, name := range s.config.GivenNames() {
			d, ok := config.LookupBroker(name)
			if !ok || !d.IsListenerSecurity() || !strings.Contains("."+name, "."+kind) {
				continue
			}
			// A prefix may also name a listener of other nodes, in a file that all nodes share.
			at := slices.IndexFunc(uses,
				func(o authn.ListenerOptions) bool { return o.Name == config.ListenerOf(name) })
			if at >= 0 && !used(uses[at].Protocol) {
				s.logger.Warn("setting ignored", "name", name, "cause",
					"the security protocol of its listener does not "+
						"use it; see listener.security.protocol.map and http.security.protocol")
			} else if !anyUses {
				s.logger.Warn("setting ignored", "name", name,
					"cause", "no listener has a security protocol that uses it; see listener.security.protocol.map")
			}
		}
	}
}

// warnOfMissingUsers logs each client listener that accepts only SCRAM while the cluster has no SCRAM user. That is no error,
// because Kafka's operators often create the first user through another listener. Call it once the node is ready.
func (s *securityPart) warnOfMissingUsers() {
	if !s.config.HasRole("broker") || s.credentials().ScramCredentials().Len() > 0 {
		return
	}
	hasOtherUsers := func(mechanism string) bool { return !strings.HasPrefix(mechanism, "SCRAM-") }
	for _, listener := range s.config.ClientListeners() {
		l := s.secured(listener.Name)
		if l == nil {
			continue
		}
		mechanisms := l.Server().Mechanisms
		if len(mechanisms) > 0 && !slices.ContainsFunc(mechanisms, hasOtherUsers) {
			s.logger.Warn("nobody can log in", "listener", l.Name(), "cause", "the cluster has no SCRAM user; run "+
				"`stele user create` through another listener, or, if the cluster has no data yet, set "+
				"initial.scram.credentials on every controller and start all nodes with empty directories")
		}
	}
}

func (s *securityPart) logSecurityWarnings(l *authn.Listener) {
	for _, warning := range l.Warnings() {
		s.logger.Warn("security configuration warning", "listener", l.Name(), "cause", warning)
	}
}

// readCredentialFile reads a file that a dynamic setting may name, so it rejects devices, pipes and huge files.
func (s *securityPart) readCredentialFile(name string) ([]byte, error) {
	info, err := s.fs.Stat(name)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > maxCredentialFile {
		return nil, fmt.Errorf("%s is not a regular file of at most %d bytes", name, maxCredentialFile)
	}
	return vfs.ReadFile(s.fs, name)
}

// credentials returns the metadata with which listeners authenticate. Until the node has caught up, it has no users:
// stale metadata could contain a deleted one. Broker listeners authenticate only after that.
func (s *securityPart) credentials() *metadata.Image {
	if image := s.acls.newest(); image != nil {
		return image
	}
	return metadata.EmptyImage()
}

// dialer returns the dialer for connections to a listener of other nodes.
func (s *securityPart) dialer(name string) rpc.Dialer {
	l := s.secured(name)
	if l == nil || l.Client() == nil {
		return rpc.Dialer{Transport: s.opts.Dial}
	}
	return s.dialerOf(name, l.Client)
}

// dialerOf returns a dialer that asks client for the current credentials at each connection to the named listener.
func (s *securityPart) dialerOf(name string, client func() *authn.Client) rpc.Dialer {
	d := rpc.Dialer{
		Transport: func(ctx context.Context, network, address string) (net.Conn, error) {
			return client().Dialer(s.opts.Dial)(ctx, network, address)
		},
		OnError: func(address string, err error) {
			if _, rejected := errors.AsType[*rpc.SASLError](err); rejected || authn.RejectedByTLS(err) {
				s.reportProblem(events.PeerRejected, events.SecurityInfo{Listener: name, Address: address}, err)
			}
		},
	}
	if client().SASL != nil {
		d.SASL = func() sasl.Mechanism { return client().SASL }
	}
	return d
}

// settings returns the static settings with the dynamic ones of this node, as far as it knows them.
func (s *securityPart) settings() config.Layers {
	if image := s.acls.newest(); image != nil {
		return lifecycle.Layers(image, s.config, s.id)
	}
	return config.Layers{Static: s.config}
}

// checkSecurityChange returns an error if a listener could not be loaded with the proposed dynamic settings.
func (s *securityPart) checkSecurityChange(proposed config.Layers, changed []string) error {
	for _, name := range changed {
		if listener := config.ListenerOf(name); listener != "" && s.secured(listener) == nil {
			return fmt.Errorf("%s would have no effect: this node has no such listener with TLS or SASL", name)
		}
	}
	for _, l := range s.listeners {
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
func (s *securityPart) reloadListener(l *authn.Listener) {
	s.reloading.Lock()
	replaced, err := l.Reload(s.settings())
	s.reloading.Unlock()
	s.reportProblem(events.ReloadRejected, events.SecurityInfo{Listener: l.Name()}, err)
	if replaced {
		info := events.SecurityInfo{Listener: l.Name()}
		if certificates := l.Certificates(); len(certificates) > 0 {
			info.Subject, info.Expires = certificates[0].Subject, certificates[0].NotAfter.Format(time.RFC3339)
		}
		s.ledger.Record(s.logger, events.Entry{Reason: events.CredentialsReloaded, Info: info})
		s.logSecurityWarnings(l)
	}
	for _, c := range l.Certificates() {
		info := events.SecurityInfo{Listener: l.Name(), Subject: c.Subject, Expires: c.NotAfter.Format(time.RFC3339)}
		cause := fmt.Errorf("the certificate %s in the %s is valid until %s; replace the file, which is then reloaded",
			c.Subject, c.Store, info.Expires)
		if time.Until(c.NotAfter) < 0 {
			s.reportProblem(events.CertificateExpired, info, cause)
		} else if expiring(c) {
			s.reportProblem(events.CertificateExpiring, info, cause)
		}
	}
}

// expiring reports whether a certificate has expired or expires soon; see expiryNotice.
func expiring(c authn.Certificate) bool {
	return time.Until(c.NotAfter) < min(expiryNotice, c.NotAfter.Sub(c.NotBefore)/5)
}

func (s *securityPart) refreshSigningKeys(ctx context.Context, l *authn.Listener) {
	if err := l.RefreshKeys(ctx); ctx.Err() == nil {
		s.reportProblem(events.SigningKeysUnavailable, events.SecurityInfo{Listener: l.Name()}, err)
	}
}

// reportProblem records an event unless the same problem was recorded recently. A nil err ends the problem.
func (s *securityPart) reportProblem(reason events.Reason, info events.SecurityInfo, err error) {
	key := fmt.Sprint(reason, info.Listener, info.Address, info.Subject)
	s.mu.Lock()
	last := s.reported[key]
	// Errors of connections differ in ports and times, so a new text alone is no new problem.
	newTextCounts := reason == events.ReloadRejected || time.Since(last.at) >= time.Minute
	changed := err != nil && last.cause != err.Error() && newTextCounts
	dueAgain := err != nil && time.Since(last.at) >= problemRepeat
	fresh := changed || dueAgain
	if err == nil {
		delete(s.reported, key)
	} else if fresh {
		s.reported[key] = reportedProblem{err.Error(), time.Now()}
	}
	s.mu.Unlock()
	if fresh {
		s.ledger.Record(s.logger, events.Entry{Reason: reason, Cause: err.Error(), Info: info})
	}
}

var metricCertificateExpiry = catalog.Gauge("stele_certificate_expiry_timestamp_seconds",
	"Unix time at which a listener's certificate, or a CA certificate that it depends on, expires.", "")

func (s *securityPart) collectCertificates(sink metrics.Sink) {
	for _, l := range s.listeners {
		for _, c := range l.Certificates() {
			sink.Value(metricCertificateExpiry, float64(c.NotAfter.Unix()), "listener", l.Name(), "store", c.Store,
				"subject", c.Subject)
		}
	}
}

// requestController sends one request to the controller at addr, over a new connection with this node's credentials.
func (s *securityPart) requestController(ctx context.Context, addr string, req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, s.config.Duration(config.ControllerQuorumRequestTimeoutMs))
	defer cancel()
	conn, err := s.dialers.controller.Dial(ctx, addr, rpc.DialOptions{ClientID: fmt.Sprint("controller-", s.id)})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.Request(ctx, req)
}
