package authn

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
)

// ListenerOptions describes how a node uses a listener.
type ListenerOptions struct {
	Name     string // upper case
	Protocol config.SecurityProtocol
	// Accept is set if the node binds the listener, and Connect if it connects to the listener of other nodes.
	Accept, Connect bool
	// Mechanism is the SASL mechanism of outgoing connections.
	Mechanism string
	// Controller is set for the listeners in controller.listener.names.
	Controller bool
	// Metadata returns the image with the SCRAM credentials and delegation tokens.
	Metadata  func() *metadata.Image
	ClusterID string
	Env       Env
}

// Listener holds the current TLS and SASL configuration of a listener. It is safe for concurrent use.
type Listener struct {
	o       ListenerOptions
	replays replayCache
	current atomic.Pointer[loaded]

	reloading sync.Mutex // serializes Reload and Close
}

// loaded is an immutable configuration, and the inputs from which it was built.
type loaded struct {
	server       *Server // nil unless ListenerOptions.Accept
	client       *Client // nil unless ListenerOptions.Connect
	tls          *tlsMaterial
	keys         *keySet
	warnings     []string
	certificates []Certificate

	files   map[string][]byte
	dynamic map[string]string
}

// NewListener loads the static configuration of a listener. It contacts no server.
func NewListener(o ListenerOptions, static *config.Broker) (*Listener, error) {
	o.Env = o.Env.withDefaults()
	l := &Listener{o: o}
	first, err := l.load(config.Layers{Static: static}, &loaded{})
	if err != nil {
		return nil, fmt.Errorf("listener %s: %w", o.Name, err)
	}
	l.current.Store(first)
	return l, nil
}

// Name returns the listener's name.
func (l *Listener) Name() string { return l.o.Name }

// Server returns the configuration for a new incoming connection.
func (l *Listener) Server() *Server { return l.current.Load().server }

// Client returns the credentials for a new outgoing connection.
func (l *Listener) Client() *Client { return l.current.Load().client }

// Warnings describe the parts of the current settings that have no effect or are unsafe.
func (l *Listener) Warnings() []string { return l.current.Load().warnings }

// load builds a configuration from the result of Layers.ForListener. previous is the one in use, or empty.
func (l *Listener) load(settings config.Layers, previous *loaded) (next *loaded, err error) {
	ld, v := newLoader(l.o.Env), settings.Listener(l.o.Name, "")
	next = &loaded{files: ld.files, dynamic: settings.Broker}
	if l.o.Protocol.TLS() {
		next.tls, err = ld.tls(v)
		if err != nil {
			return nil, err
		}
		next.certificates = next.tls.certificates()
		if previous.tls != nil {
			if err := next.tls.checkReplacement(previous.tls, v, l.o.Connect); err != nil {
				return nil, err
			}
		}
	}
	if l.o.Accept {
		next.server, err = l.loadServer(ld, settings, next, previous)
		if err != nil {
			return nil, err
		}
	}
	if l.o.Connect {
		next.client, err = l.loadClient(ld, settings, next)
		if err != nil {
			return nil, err
		}
	}
	next.warnings = slices.Compact(slices.Sorted(slices.Values(ld.warnings)))
	return next, nil
}

func (l *Listener) module(ld *loader, settings config.Layers, mechanism string) (loginModule, error) {
	inline, _ := settings.ListenerOverride(l.o.Name, mechanism, "sasl.jaas.config")
	global := settings.EffectiveBroker()
	return ld.module(jaasSource{
		inline: inline, file: global.String(config.JavaSecurityAuthLoginConfig),
		sections: []string{strings.ToLower(l.o.Name) + ".KafkaServer", "KafkaServer"},
		fallback: global.String(config.SASLJAASConfig),
	}, mechanism)
}

// AcceptsNode reports whether a credential accepts the user and the password with which a node's static settings make the node log in
// on a listener, with a SASL mechanism.
func AcceptsNode(credential *metadata.UserScramCredentialRecord, static *config.Broker, listener, mechanism string) bool {
	l := &Listener{o: ListenerOptions{Name: strings.ToUpper(listener)}}
	m, err := l.module(newLoader(Env{}.withDefaults()), config.Layers{Static: static}, mechanism)
	if err != nil || m.options["username"] != credential.Name {
		return false
	}
	return credential.Accepts(StoredKey(credential.Mechanism, m.options["password"], credential.Salt, credential.Iterations))
}

func (l *Listener) loadServer(ld *loader, settings config.Layers, next, previous *loaded) (s *Server, err error) {
	v := settings.Listener(l.o.Name, "")
	s = &Server{MaxMessage: v.Int(config.SASLServerMaxReceiveSize), mechanisms: map[string]enabledMechanism{}}
	if next.tls != nil {
		clientAuth, prefixed := settings.ListenerOverride(l.o.Name, "", "ssl.client.auth")
		if global := v.String(config.SSLClientAuth); !prefixed && l.o.Protocol == config.SSL &&
			l.o.Name != config.HTTPListener {
			clientAuth = global
		} else if !prefixed && l.o.Protocol.SASL() && !strings.EqualFold(global, "none") { // KIP-684
			ld.warnings = append(ld.warnings, "ssl.client.auth applies to a SASL_SSL listener only with its prefix")
		}
		s.TLS, err = next.tls.serverConfig(clientAuth)
		if err != nil {
			return nil, err
		}
		s.subjects, err = parseSubjectRules(v.String(config.SSLPrincipalMappingRules))
		if err != nil {
			return nil, err
		}
	}
	if !l.o.Protocol.SASL() {
		return s, nil
	}
	for _, name := range v.List(config.SASLEnabledMechanisms) {
		m, err := l.loadMechanism(ld, settings, name, next, previous)
		if err != nil {
			return nil, fmt.Errorf("SASL mechanism %s (in sasl.enabled.mechanisms): %w", name, err)
		}
		if _, twice := s.mechanisms[name]; !twice {
			s.Mechanisms = append(s.Mechanisms, name)
		}
		s.mechanisms[name] = enabledMechanism{m, settings.Listener(l.o.Name, name).Duration(config.ConnectionsMaxReauthMs)}
	}
	if len(s.Mechanisms) == 0 {
		return nil, errors.New("sasl.enabled.mechanisms is empty")
	}
	return s, nil
}

func (l *Listener) loadMechanism(
	ld *loader, settings config.Layers, name string, next, previous *loaded,
) (mechanism, error) {
	v := settings.Listener(l.o.Name, name)
	m, err := l.module(ld, settings, name)
	if err != nil {
		return nil, err
	}
	switch name {
	case config.MechanismPlain:
		return ld.plain(m), nil
	case config.MechanismGSSAPI:
		return ld.kerberos(v, m, &l.replays)
	case config.MechanismOAuthBearer:
		o, err := ld.oauth(v, m, previous.keys)
		if err == nil {
			next.keys = o.keys
		}
		return o, err
	}
	s := &scram{
		scramHash: scramHashes[name], metadata: l.o.Metadata, clusterID: l.o.ClusterID,
		tokenSecret: v.String(config.DelegationTokenSecretKey), rejectedUser: m.options["rejectedUser"],
	}
	if l.o.Controller {
		s.ownUser = m.options["username"]
		s.ownPasswords = []string{m.options["password"], m.options["oldPassword"]}
	}
	return s, nil
}

func (l *Listener) loadClient(ld *loader, settings config.Layers, next *loaded) (*Client, error) {
	c := &Client{Protocol: l.o.Protocol, tls: next.tls}
	if !l.o.Protocol.SASL() {
		return c, nil
	}
	setting := "sasl.mechanism.inter.broker.protocol"
	if l.o.Controller {
		setting = "sasl.mechanism.controller.protocol"
	}
	if next.server != nil && !slices.Contains(next.server.Mechanisms, l.o.Mechanism) {
		return nil, fmt.Errorf("%s is %s, which is not in sasl.enabled.mechanisms", setting, l.o.Mechanism)
	}
	m, err := l.module(ld, settings, l.o.Mechanism)
	if err == nil {
		err = ld.login(c, l.o.Mechanism, settings.Listener(l.o.Name, l.o.Mechanism), m)
	}
	if err != nil {
		return nil, fmt.Errorf("credentials for connections to other nodes (%s=%s): %w", setting, l.o.Mechanism, err)
	}
	return c, nil
}

// Check returns the error with which Reload would reject settings, if they differ from those in use.
func (l *Listener) Check(settings config.Layers) error {
	current := l.current.Load()
	settings, err := settings.ForListener(l.o.Name)
	if err != nil || maps.Equal(current.dynamic, settings.Broker) {
		return err
	}
	next, err := l.load(settings, current)
	if err != nil {
		return fmt.Errorf("listener %s: %w", l.o.Name, err)
	}
	next.client.Close()
	return nil
}

// Reload replaces the configuration if its dynamic settings or the content of its files have changed. After an error,
// the previous configuration stays in use, and the next call tries again.
func (l *Listener) Reload(settings config.Layers) (replaced bool, err error) {
	l.reloading.Lock()
	defer l.reloading.Unlock()
	current := l.current.Load()
	if settings, err = settings.ForListener(l.o.Name); err != nil {
		return false, err
	}
	changed := !maps.Equal(current.dynamic, settings.Broker)
	for name, content := range current.files {
		now, err := l.o.Env.ReadFile(name)
		changed = changed || err != nil || !bytes.Equal(now, content)
	}
	if !changed {
		return false, nil
	}
	next, err := l.load(settings, current)
	if err != nil {
		return false, err
	}
	l.current.Store(next)
	current.client.Close()
	return true, nil
}

// RefreshKeys downloads the keys that sign OAUTHBEARER tokens, if they are due. It returns the error of the last
// download, after which the previous keys stay in use.
func (l *Listener) RefreshKeys(ctx context.Context) error {
	if keys := l.current.Load().keys; keys != nil {
		return keys.refresh(ctx)
	}
	return nil
}

// Certificate is a certificate on which a listener depends.
type Certificate struct {
	Store   string // keystore or truststore
	Subject string
	*x509.Certificate
}

// Certificates returns the listener's own chain and the trusted certificates at which it ends. Other trusted
// certificates are omitted, because bundles contain expired ones that nothing uses.
func (l *Listener) Certificates() []Certificate { return l.current.Load().certificates }

func (m *tlsMaterial) certificates() (found []Certificate) {
	add := func(store string, c *x509.Certificate) {
		subject := subjectName(c)
		at := slices.IndexFunc(found, func(f Certificate) bool { return f.Store == store && f.Subject == subject })
		if at < 0 {
			found = append(found, Certificate{store, subject, c})
		} else if c.NotAfter.After(found[at].NotAfter) { // a renewed CA beside its predecessor
			found[at].Certificate = c
		}
	}
	for _, pair := range m.pairs {
		chain := chainOf(pair)
		for _, c := range chain {
			add("keystore", c)
		}
		for _, c := range m.trusted {
			if sameName(c.RawSubject, chain[len(chain)-1].RawIssuer) {
				add("truststore", c)
			}
		}
	}
	return found
}

// Close releases the credentials of outgoing connections.
func (l *Listener) Close() {
	l.reloading.Lock()
	defer l.reloading.Unlock()
	l.current.Load().client.Close()
}
