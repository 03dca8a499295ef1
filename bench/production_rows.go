//go:build linux

package main

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/bench/replay"
	"github.com/stelelog/stele/internal/admin/backup"
)

const (
	sectionProduction = "The cluster of `stele init`, against a Kafka with TLS, SCRAM and ACLs; only Stele syncs and has a backup"
	productionBytes   = 200 * mega // in each round
)

// A productionClient writes productionBytes to a topic as the application, and returns the rate in MB/s.
type productionClient func(b *bench, c *trio, topic string) (rate float64, err error)

func productionRows() []row {
	goal := targets{rateAtLeast: 1.5, cpuAtMost: 0.4}
	rows := []row{
		{name: "franz-go", targets: goal, measure: productionClient((*bench).franzInProduction).row},
		{name: "librdkafka, default settings", targets: goal, measure: productionClient((*bench).kcatInProduction).row},
		{name: "Java, default settings", targets: goal, measure: productionClient((*bench).javaInProduction).row},
	}
	for i := range rows {
		rows[i].name, rows[i].section, rows[i].fixture = "production: "+rows[i].name, sectionProduction, secured
	}
	return rows
}

// row measures a topic that keeps its records, with the backup. To show what the backup costs, Stele then writes the
// same records to a topic that has none.
func (write productionClient) row(b *bench, _ []server, r *row) ([]figure, error) {
	if err := write.warmUp(b); err != nil {
		return nil, err
	}
	backedUp, optedOut := map[*trio]string{}, map[*trio]string{}
	for _, c := range b.clusters {
		topics, err := b.createReplicated(c, bulkPartitions, [][]int32{nil, nil})
		if err != nil {
			return nil, err
		}
		defer kadm.NewClient(c.client).DeleteTopics(b.ctx, topics...)
		c.client.PurgeTopicsFromClient(topics...)
		backedUp[c], optedOut[c] = topics[0], topics[1]
		if err := b.leaveOutOfBackup(c, optedOut[c]); err != nil {
			return nil, err
		}
	}
	samples, err := b.trios(func(c *trio, _ int) (map[string]float64, error) {
		values, err := write.round(b, c, backedUp[c])
		if err != nil {
			return nil, err
		}
		without := values
		if c.kind == "stele" {
			without, err = write.round(b, c, optedOut[c])
		}
		values["rate without"], values["cpu without"] = without["rate"], without["cpu"]
		return values, err
	})
	return append(r.throughputFigures(samples)[:2],
		makeFigure("rate without", "without a backup, MB/s", samples),
		makeFigure("cpu without", "without a backup, CPU s/GB", samples)), err
}

// warmUp uses topics that are deleted after each round, so that the disk does not fill.
func (write productionClient) warmUp(b *bench) error {
	for _, c := range b.clusters {
		minRounds := 0
		if isNew := c.topics == 0; isNew {
			minRounds = clusterWarmUpRounds
		}
		err := b.warmUp(c.kind, minRounds, func(int) (map[string]float64, error) {
			return b.withTopics(c, bulkPartitions, [][]int32{nil}, func(topics []string) (map[string]float64, error) {
				return write.round(b, c, topics[0])
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// round returns the client's "rate", and the brokers' "cpu" until the backup has all the records too.
func (write productionClient) round(b *bench, c *trio, topic string) (map[string]float64, error) {
	return costOf(c.pids(), func(r *replay.Result) error {
		rate, err := write(b, c, topic)
		r.Bytes, r.Seconds = productionBytes, productionBytes/mega/rate
		if err != nil || c.kind != "stele" {
			return err
		}
		return b.poll("the backup", 250*time.Millisecond, func() (bool, error) {
			status, err := backup.DescribeTier(b.ctx, c.client)
			for _, p := range status.Partitions {
				if p.Topic == topic && p.RemoteEnd < p.HighWatermark {
					return false, err
				}
			}
			return true, err
		})
	})
}

func (b *bench) leaveOutOfBackup(c *trio, topic string) error {
	if c.kind != "stele" {
		return nil
	}
	setting := []kadm.AlterConfig{{Name: "remote.log.backup.enable", Value: new("false")}}
	altered, err := kadm.NewClient(c.client).AlterTopicConfigs(b.ctx, setting, topic)
	for _, result := range altered {
		err = errors.Join(err, result.Err)
	}
	return err
}

// timeProducers returns the rate at which bulkProducers clients write productionBytes together.
func (b *bench) timeProducers(c *trio, topic string, produce func(b *bench, addr, topic string, records int) error) (float64, error) {
	var r replay.Result
	err := bulkClient{produce: produce}.write(b, c.members[0].Addr(), topic, productionBytes, &r)
	return float64(r.Bytes) / mega / r.Seconds, err
}

func (b *bench) franzInProduction(c *trio, topic string) (float64, error) {
	return b.timeProducers(c, topic, func(b *bench, addr, topic string, records int) error {
		login, err := b.production.login("bench")
		return cmp.Or(err, b.franzProduceWith(addr, topic, records, login...))
	})
}

func (b *bench) kcatInProduction(c *trio, topic string) (float64, error) {
	return b.timeProducers(c, topic, func(b *bench, addr, topic string, records int) error {
		file, err := b.linesFile(records)
		if err != nil {
			return err
		}
		return b.kcat("-P", "-F", b.production.librdkafkaSettings(), "-X", fmt.Sprint("bootstrap.servers=", addr), "-t", topic, "-l", file)
	})
}

// javaInProduction runs only one producer, because a second JVM would take most of the cores. The rate is the tool's own,
// which leaves out the start of the JVM.
func (b *bench) javaInProduction(c *trio, topic string) (float64, error) {
	job := toolJob{
		addr: c.members[0].Addr(), topic: topic, records: productionBytes / 1000, size: 1000,
		args: []string{"--command-config", b.production.javaSettings()},
	}
	values, err := job.produce(b)
	return values["rate"], err
}
