//go:build interop && linux

package registry

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/test/harness"
)

// Run the benchmarks on an idle machine. Each iteration measures both sides in turn, and the results are medians:
//
//	go test -tags interop -run '^$' -bench . -benchtime 5x ./test/compat/interop/registry

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// lookUpForASecond returns how many requests per second a registry serves on a number of connections.
func lookUpForASecond(b *testing.B, url string, connections int) float64 {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: connections}}
	defer client.CloseIdleConnections()
	var served atomic.Int64
	var workers sync.WaitGroup
	began := time.Now()
	for range connections {
		workers.Go(func() {
			for time.Since(began) < time.Second {
				resp, err := client.Get(url)
				if err != nil {
					b.Error(err)
					return
				}
				body, err := io.ReadAll(resp.Body)
				resp.Body.Close()
				if !strings.Contains(string(body), "field19") {
					b.Errorf("got %s and %v, want the schema", body, err)
					return
				}
				served.Add(1)
			}
		})
	}
	workers.Wait()
	return float64(served.Load()) / time.Since(began).Seconds()
}

// Both registries serve one Avro record with 20 fields from the same topic, without TLS and logins.
func BenchmarkLookupByID(b *testing.B) {
	var fields []string
	for i := range 20 {
		fields = append(fields, fmt.Sprintf(`{"name":"field%d","type":"string"}`, i))
	}
	const path = "/schemas/ids/1"
	s := newSite(b)
	// A line in the log for each request would slow Karapace down, and Stele writes none.
	s.blocks[0].Text = strings.Replace(s.blocks[0].Text, "LOG_LEVEL=INFO", "LOG_LEVEL=WARNING", 1)
	s.startNode()
	await(b, http.StatusOK, s.builtInURL+"/subjects/orders-value/versions", `{"type":"record","name":"Order","fields":[`+strings.Join(fields, ",")+`]}`)
	s.startKarapace()
	await(b, http.StatusOK, s.otherURL+path, "")
	for _, connections := range []int{1, 16} {
		b.Run(fmt.Sprint("connections=", connections), func(b *testing.B) {
			var stele, karapace []float64
			for b.Loop() {
				stele = append(stele, lookUpForASecond(b, s.builtInURL+path, connections))
				karapace = append(karapace, lookUpForASecond(b, s.otherURL+path, connections))
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(median(stele), "stele/s")
			b.ReportMetric(median(karapace), "karapace/s")
			b.ReportMetric(median(stele)/median(karapace), "times-as-fast")
		})
	}
}

// Both nodes run the same binary, so the result leaves out what the registry's packages allocate when the program starts.
func BenchmarkMemoryOfAnUnusedRegistry(b *testing.B) {
	idleMegabytes := func(registryAddress string) float64 {
		var node harness.Node
		listeners := fmt.Sprintf("listeners=PLAINTEXT://%s,CONTROLLER://%s", harness.FreeAddr(b), harness.FreeAddr(b))
		must(b, node.Start(b.TempDir(), listeners, "http.listen="+harness.FreeAddr(b), "schema.registry.listen="+registryAddress))
		defer node.Kill()
		_, err := node.WaitReady(timeout)
		must(b, err)
		<-time.After(3 * time.Second)
		bytes, err := probe.RSS(node.Pid())
		must(b, err)
		return float64(bytes) / 1e6
	}
	var on, off []float64
	for b.Loop() {
		on, off = append(on, idleMegabytes(harness.FreeAddr(b))), append(off, idleMegabytes(""))
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(off), "MB-off")
	b.ReportMetric(median(on)-median(off), "MB-more")
}
