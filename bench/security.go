//go:build linux

package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/bench/replay"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness/pki"
)

const (
	sectionTLS = "TLS 1.3 with AES-128-GCM, replayed: the broker on one core, the generator on the other"
	sectionACL = "Authorization, Stele alone: the broker on one core, the generator on the other"

	stalledHandshakes = 5000
	manyACLs          = 100_000
)

func securityRows() []row {
	small := load{partitions: 16, record: 1 << 10, batch: 16 << 10, conns: 1, acks: -1, tls: true}
	large, plain := small, small
	large.batch, plain.tls = 1000<<10, false
	overTLS := func(name string, l load, measure func(*bench, []server, *row) ([]figure, error)) row {
		return row{name: "TLS " + name, section: sectionTLS, fixture: encrypted, load: l, measure: measure,
			targets: targets{cpuAtMost: 0.6}}
	}
	return []row{
		overTLS("produce "+small.String(), small, (*bench).produceRow),
		overTLS("produce "+large.String(), large, (*bench).produceRow),
		overTLS("consume hot, none, groups=1", small, (*bench).hotRow),
		overTLS("produce on new connections beside 5,000 stalled handshakes", small, (*bench).stalledRow),
		{name: "100,000 ACLs: produce " + plain.String(), section: sectionACL, load: plain, measure: (*bench).aclRow},
	}
}

// listenerSettings returns the listeners of a server and, if it has a TLS listener, its key store.
func (p *process) listenerSettings() ([]string, error) {
	if p.tls {
		return listenerSettings(p.dir, p.addr(), p.tlsAddr(), p.controllerAddr())
	}
	return listenerSettings(p.dir, p.addr(), "", p.controllerAddr())
}

// authority signs the certificates of all servers.
var authority = sync.OnceValue(func() *pki.Identity { return pki.NewCA("bench") })

// listenerSettings returns the settings of the given listeners. Unless tlsAddr is empty, it writes a key store in dir.
func listenerSettings(dir, addr, tlsAddr, controllerAddr string) ([]string, error) {
	clients := "PLAINTEXT://" + addr
	var settings []string
	if tlsAddr != "" {
		store := filepath.Join(dir, "keystore.pem")
		if err := os.WriteFile(store, authority().Issue("broker", "127.0.0.1").PEM(), 0o600); err != nil {
			return nil, err
		}
		clients += ",SSL://" + tlsAddr
		settings = []string{
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
			"ssl.keystore.type=PEM", "ssl.keystore.location=" + store, "ssl.cipher.suites=TLS_AES_128_GCM_SHA256",
		}
	}
	return append(settings, "advertised.listeners="+clients,
		fmt.Sprintf("listeners=%s,CONTROLLER://%s", clients, controllerAddr)), nil
}

func (p *process) tlsAddr() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(p.tlsPort)) }

// stalledRow counts the producers that fail while other connections have sent half a TLS record.
func (b *bench) stalledRow(servers []server, r *row) ([]figure, error) {
	samples, err := alternate(b.rounds, servers, func(s server, _ int) (map[string]float64, error) {
		if err := b.createTopic(s, "stalled", r.load.partitions); err != nil {
			return nil, err
		}
		for range stalledHandshakes {
			conn, err := net.DialTimeout("tcp", s.tlsAddr(), adminTimeout)
			if err != nil {
				return nil, err
			}
			defer conn.Close()
			_, _ = conn.Write([]byte{22, 3, 1, 2, 0, 1}) // the server may have closed the connection
		}
		job := r.load.job(replay.Produce, s, "stalled")
		job.Seconds, job.Bytes, job.Conns = b.seconds/2, b.bytes, 8
		values := map[string]float64{}
		began := time.Now()
		if result, err := b.replayed(job); err != nil {
			values["errors"] = 1
		} else {
			values["connect"] = ms(time.Since(began)) - 1000*result.Seconds
		}
		return values, b.deleteTopic(s, "stalled")
	})
	return []figure{
		makeFigure("errors", "failed runs", samples).steleAtMost(0),
		makeFigure("connect", "ms to start and connect", samples),
	}, err
}

// aclRow compares a node that has an authorizer and many ACLs with one that has no authorizer.
func (b *bench) aclRow(_ []server, r *row) ([]figure, error) {
	open := &stele{process: process{cpu: 1}, b: b}
	guarded := &stele{process: process{cpu: 1}, b: b, settings: []string{
		"authorizer.class.name=" + config.StandardAuthorizer, "allow.everyone.if.no.acl.found=true",
	}}
	stop, err := b.launch(open, guarded)
	if err != nil {
		return nil, err
	}
	defer stop()
	if err := createACLs(guarded); err != nil {
		return nil, err
	}
	// The difference is small, so it takes more rounds than other rows, and the first is discarded.
	var samples []sample
	for round := range 3*b.rounds + 1 {
		rates := map[server]float64{}
		for i := range 2 {
			s := []server{open, guarded}[(i+round)%2]
			values, err := b.produceOnce(s, r.load)
			if err != nil {
				return nil, err
			}
			rates[s] = values["rate"]
		}
		samples = append(samples, sample{"stele": {"rate": rates[guarded], "kept": rates[guarded] / rates[open]}})
	}
	return []figure{
		makeFigure("rate", "MB/s", samples[1:]),
		makeFigure("kept", "fraction of the rate without an authorizer", samples[1:]).steleAtLeast(0.95),
	}, nil
}

func (b *bench) produceOnce(s server, l load) (map[string]float64, error) {
	if err := b.createTopic(s, "produce", l.partitions); err != nil {
		return nil, err
	}
	job := l.job(replay.Produce, s, "produce")
	job.Seconds, job.Bytes = b.seconds/2, b.bytes
	result, err := b.replayed(job)
	if err != nil {
		return nil, err
	}
	return throughput(result), b.deleteTopic(s, "produce")
}

// createACLs lets the generator use the topic "produce", and adds literal and prefixed ACLs of other users. One in a
// hundred applies to the same topic.
func createACLs(s server) error {
	conn, err := probe.Dial(s.addr(), adminTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	const perRequest = 1000
	for first := 0; first < manyACLs && err == nil; first += perRequest {
		req := &kmsg.CreateACLsRequest{Version: 1}
		for i := first; i < first+perRequest; i++ {
			acl := kmsg.CreateACLsRequestCreation{
				ResourceType: kmsg.ACLResourceTypeTopic, ResourceName: fmt.Sprint("prod-", i/4),
				ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral + kmsg.ACLResourcePatternType(i%2),
				Principal:           fmt.Sprint("User:u", i), Host: "*", Operation: kmsg.ACLOperationAll,
				PermissionType: kmsg.ACLPermissionTypeAllow,
			}
			if i%100 == 0 {
				acl.ResourceName = "produce"
			}
			if i == 0 {
				acl.Principal = "User:ANONYMOUS"
			}
			req.Creations = append(req.Creations, acl)
		}
		resp, requestErr := conn.Request(req)
		if err = requestErr; err == nil {
			for _, result := range resp.(*kmsg.CreateACLsResponse).Results {
				err = errors.Join(err, kerr.ErrorForCode(result.ErrorCode))
			}
		}
	}
	return err
}
