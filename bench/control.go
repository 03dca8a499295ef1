//go:build linux

package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
)

const sectionControl = "The controller's state machine, simulated without network and disk: three replicas, topics of 100 partitions"

const (
	controlCluster    = "bench"
	controlTopicWidth = 100
)

func controlRows() (rows []row) {
	for _, l := range []load{{conns: 10, partitions: 10_000}, {conns: 30, partitions: 100_000},
		{conns: 100, partitions: 1_000_000}} {
		rows = append(rows, row{name: fmt.Sprintf("control plane: %d brokers, %d partitions", l.conns, l.partitions),
			section: sectionControl, load: l, measure: (*bench).controlPlane})
	}
	return rows
}

// simulatedController runs the real controller, and commits each result at once.
type simulatedController struct {
	*controller.Controller
	at  controller.At
	err error // the first one
}

// do runs one request and returns the milliseconds for which it occupied the controller.
func (s *simulatedController) do(request func(controller.At) controller.Result) float64 {
	began := time.Now()
	r := request(s.at)
	if n := int64(len(r.Records)); r.Err == nil && n > 0 {
		r.Err = s.Replay(s.at.Next, s.at.Next+n-1, 1, r.Records)
		s.at.Next += n
		s.CommittedTo(s.at.Next)
	}
	if s.err == nil {
		s.err = r.Err
	}
	return ms(time.Since(began))
}

func (s *simulatedController) register(id int32) {
	req := kmsg.NewPtrBrokerRegistrationRequest()
	req.BrokerID, req.ClusterID, req.LogDirs = id, controlCluster, [][16]byte{{0: 1, 1: byte(id)}}
	req.Listeners = []kmsg.BrokerRegistrationRequestListener{{Name: "PLAINTEXT", Host: "broker", Port: 9092}}
	for _, f := range metadata.SupportedFeatures() {
		req.Features = append(req.Features, kmsg.BrokerRegistrationRequestFeature{
			Name: f.Name, MinSupportedVersion: f.Min, MaxSupportedVersion: f.Max,
		})
	}
	s.do(func(at controller.At) controller.Result { return s.RegisterBroker(at, req) })
	s.heartbeat(id, false)
}

func (s *simulatedController) heartbeat(id int32, fence bool) float64 {
	req := kmsg.NewPtrBrokerHeartbeatRequest()
	req.BrokerID, req.CurrentMetadataOffset, req.WantFence = id, s.at.Next, fence
	if b, ok := s.Image().Broker(id); ok {
		req.BrokerEpoch = b.Epoch
	}
	return s.do(func(at controller.At) controller.Result { return s.Heartbeat(at, req) })
}

func (s *simulatedController) createTopic(n int) float64 {
	req := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{
		{Topic: fmt.Sprint("topic-", n), NumPartitions: controlTopicWidth, ReplicationFactor: 3},
	}}
	return s.do(func(at controller.At) controller.Result { return s.CreateTopics(at, req) })
}

// controlPlane builds a cluster with r.load.conns brokers, and then measures single operations on it.
func (b *bench) controlPlane(_ []server, r *row) ([]figure, error) {
	static, _, err := config.Parse(config.Sources{Set: []string{
		"process.roles=controller", "listeners=CONTROLLER://127.0.0.1:9093",
	}})
	if err != nil {
		return nil, err
	}
	empty := liveHeap()
	s := &simulatedController{at: controller.At{Now: time.Now(), Next: 1}, Controller: controller.New(controller.Options{
		ClusterID: controlCluster, Static: static, MemoryLimit: 16 << 30, Rand: rand.New(rand.NewPCG(1, 2)),
	})}
	s.do(func(at controller.At) controller.Result { return s.Activate(at, metadata.LevelLatest) })
	for id := range int32(r.load.conns) {
		s.register(id)
	}
	topics := r.load.partitions / controlTopicWidth
	for n := range topics {
		s.createTopic(n)
	}
	if made := s.Image().Topics().Len(); made != topics {
		return nil, errors.Join(s.err, fmt.Errorf("created %d of %d topics", made, topics))
	}
	heap := float64(liveHeap()-empty) / mega
	var samples []sample
	for round := range b.rounds {
		id := int32(round % r.load.conns)
		values := map[string]float64{"heap": heap, "create": s.createTopic(topics + round)}
		values["fence"] = s.heartbeat(id, true)
		values["unfence"] = s.heartbeat(id, false)
		if err := snapshotCosts(s.Image(), values); err != nil {
			return nil, err
		}
		samples = append(samples, sample{"stele": values})
	}
	return []figure{
		makeFigure("heap", "live heap, MB", samples), makeFigure("create", "create a topic, ms", samples),
		makeFigure("fence", "fence a broker, ms", samples), makeFigure("unfence", "unfence it, ms", samples),
		makeFigure("size", "snapshot, MB", samples), makeFigure("encode", "encode it, ms", samples),
		makeFigure("load", "load it, ms", samples),
	}, s.err
}

// snapshotCosts encodes img and loads it again.
func snapshotCosts(img *metadata.Image, values map[string]float64) error {
	began := time.Now()
	encoded, err := img.Encoded()
	if err != nil {
		return err
	}
	values["encode"], began = ms(time.Since(began)), time.Now()
	delta := metadata.NewDelta(metadata.EmptyImage())
	for _, value := range encoded {
		rec, _, err := metadata.DecodeRecord(value)
		if err == nil {
			err = delta.Replay(rec, img.Offset())
		}
		if err != nil {
			return err
		}
		values["size"] += float64(len(value)) / mega
	}
	delta.Apply(img.Offset(), img.Epoch())
	values["load"] = ms(time.Since(began))
	return nil
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
