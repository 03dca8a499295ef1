//go:build linux

package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const sectionSmall = "Against NATS JetStream: 200 single records a second, three replicas, both syncing, a stream for each partition"

func smallRows() (rows []row) {
	for _, partitions := range []int{1, fewPartitions} {
		rows = append(rows, row{
			name: fmt.Sprint("small records: partitions=", partitions), section: sectionSmall,
			load: load{partitions: partitions}, measure: (*bench).smallRow,
		})
	}
	return rows
}

// A singleWriter stores one record, and waits for its acknowledgement.
type singleWriter func(partition int, value []byte) error

func (b *bench) smallRow(_ []server, r *row) ([]figure, error) {
	nats, err := b.startNATS(r.load.partitions)
	defer nats.stop()
	if err != nil {
		return nil, err
	}
	c, err := b.newTrio("stele")
	if err != nil {
		return nil, err
	}
	defer c.stop()
	l, err := b.createSynced(c, r.load.partitions)
	if err != nil {
		return nil, err
	}
	defer l.close()
	l.consumer.PauseFetchTopics("synced")
	writeToStele := func(partition int, value []byte) error {
		return l.producer.ProduceSync(b.ctx, &kgo.Record{Partition: int32(partition), Value: value}).FirstErr()
	}
	var samples []sample
	for round := firstWarmUpRound; round < b.rounds; round++ {
		finishProfiles := b.profiledTrio(c, r, round)
		cpu, p50, errStele := b.writeSingly(writeToStele, r.load.partitions, c.pids())
		finishProfiles()
		natsCPU, natsP50, errNATS := b.writeSingly(nats.write, r.load.partitions, nats.pids())
		if err := errors.Join(errStele, errNATS); err != nil {
			return nil, err
		}
		samples = append(samples, sample{"stele": {"cpu": cpu, "p50": p50, "cpu ratio": cpu / natsCPU, "p50 ratio": p50 / natsP50}})
	}
	measured := samples[1:]
	return []figure{
		makeFigure("cpu", "broker CPU, % of a core", measured), makeFigure("cpu ratio", "CPU over that of NATS", measured).steleAtMost(1),
		makeFigure("p50", "p50 of a write, ms", measured), makeFigure("p50 ratio", "p50 over that of NATS", measured).steleAtMost(1),
	}, nil
}

// writeSingly writes to the partitions in turn. It returns the servers' CPU in percent of a core, and the median
// duration of a write in ms.
func (b *bench) writeSingly(write singleWriter, partitions int, pids []int) (cpu, p50 float64, err error) {
	records := int(2 * b.seconds / unsaturatedInterval.Seconds())
	value := bulkValue()
	latencies := make([]float64, records)
	before, errBefore := totalCPU(pids)
	began := time.Now()
	for i := range records {
		time.Sleep(time.Until(began.Add(time.Duration(i) * unsaturatedInterval)))
		sent := time.Now()
		if err := write(i%partitions, value); err != nil {
			return 0, 0, err
		}
		latencies[i] = ms(time.Since(sent))
	}
	after, errAfter := totalCPU(pids)
	// A slow system takes longer than planned, so the CPU time is divided by the planned duration.
	planned := time.Duration(records) * unsaturatedInterval
	return 100 * (after - before).Seconds() / planned.Seconds(), median(latencies), errors.Join(errBefore, errAfter)
}
