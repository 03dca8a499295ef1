package node

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/metrics"
	"github.com/stelelog/stele/test/compat/differential"
)

var update = flag.Bool("update", false, "regenerate the generated pages of docs/")

// The generated pages of docs/ match the tables in the code. `go test ./internal/node -run TestDocs -update`
// regenerates them.
func TestDocs(t *testing.T) {
	t.Parallel()
	for name, page := range map[string]string{
		"configuration.md": configurationPage(), "compatibility.md": compatibilityPage(t), "metrics.md": metricsPage(),
	} {
		path := filepath.Join("..", "..", "docs", "reference", name)
		if *update {
			if err := os.WriteFile(path, []byte(page), 0o644); err != nil {
				t.Fatal(err)
			}
			continue
		}
		have, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if string(have) != page {
			t.Errorf("docs/%s is stale; run: go test ./internal/node -run TestDocs -update", name)
		}
	}
}

func metricsPage() string {
	var b strings.Builder
	b.WriteString(`# Metrics

Generated from the tables in the code; ` + "`go test ./internal/node -run TestDocs -update`" + ` regenerates it.

` + "`http.listen`" + ` (default ` + "`127.0.0.1:9644`" + `) serves ` + "`/metrics`" +
		` in Prometheus's text format: the metrics below, those of the Go runtime (` + "`go_`" +
		`) and of the process (` + "`process_`" +
		`). The last column names the equivalent Apache Kafka MBean, for migrating dashboards and alerts. Kafka's ` +
		"`...PerSec`" + ` are counters here: take ` + "`rate(...[1m])`" + `; its percentiles come from ` +
		"`histogram_quantile`" + ` over the buckets.

The number of series does not grow with partitions: per-partition metrics are served separately, at ` +
		"`/metrics/partitions?topic=NAME`" + `, and at most ` + "`metrics.max.topics`" +
		` topics have series of their own. A topic gets them with its first traffic, the busiest first, and keeps them until it is deleted.
`)
	table := func(title string, gauges []metrics.Metric) {
		fmt.Fprintf(&b, "\n## %s\n\n| metric | kind | description | Kafka |\n| --- | --- | --- | --- |\n", title)
		for _, m := range gauges {
			fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", code(m.Name), m.Kind, cell(m.Help), code(m.Kafka))
		}
	}
	table("Clients and requests", slices.Concat(network.Metrics(), api.Metrics()))
	table("Node, partitions, topics, groups and disks", componentMetrics())
	table("One topic: `/metrics/partitions?topic=NAME`", replica.PartitionMetrics())
	return b.String()
}

func cell(text string) string {
	return strings.ReplaceAll(strings.ReplaceAll(text, "|", `\|`), "\n", " ")
}

func code(text string) string {
	if text == "" {
		return ""
	}
	return "`" + cell(text) + "`"
}

const providersSection = `## Config providers

Static settings can refer to environment variables and files through Kafka's three built-in providers:

    config.providers=env,file,dir
    config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
    config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider
    config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
    advertised.listeners=PLAINTEXT://${env:POD_NAME}:9092
    broker.rack=${file:/etc/stele/node.properties:rack}
    delegation.token.secret.key=${dir:/run/secrets:token-key}

The provider parameters allowlist.pattern and allowed.paths are enforced. A reference that cannot be resolved is an
error at startup; Kafka would use it as a literal value.

`

func configurationPage() string {
	var b strings.Builder
	b.WriteString(`# Configuration

Generated from the table that parses the settings; ` + "`go test ./internal/node -run TestDocs -update`" +
		` regenerates it.

Names, types and defaults are Apache Kafka's. Sources in order of precedence: ` + "`--set name=value`" +
		`, the environment (` + "`STELE_`" + ` and the name in upper case with ` + "`_`" + ` for ` + "`.`" +
		`), the file of ` + "`--config`" + `, ` + "`--data-dir`" + ` (for ` + "`log.dirs`" +
		` alone), the default. *Read-only* settings need a restart; *per-broker* and *cluster-wide* ones are changed with ` +
		"`stele config set --broker ID`" + ` or ` + "`--all-brokers`" +
		`. Names that are not known are kept, with a warning.

`)
	section := func(title, lead string, defs []*config.Def, scope bool, want func(*config.Def) bool) {
		fmt.Fprintf(&b, "## %s\n\n%s\n\n", title, lead)
		if scope {
			b.WriteString(
				"| name | type | default | range | changes | description |\n| --- | --- | --- | --- | --- | --- |\n")
		} else {
			b.WriteString("| name | type | default | range | description |\n| --- | --- | --- | --- | --- |\n")
		}
		for _, d := range defs {
			if d.Internal || !want(d) {
				continue
			}
			value := "null"
			if d.Default != nil {
				if value = code(*d.Default); value == "" {
					value = "(empty)"
				}
			}
			doc := d.Doc
			for _, alt := range d.Alternates {
				doc += " Also: `" + alt.Name + "`."
			}
			fmt.Fprintf(&b, "| `%s` | %v | %s | %s | ", d.Name, d.Type, value, code(d.Check.Text))
			if scope {
				fmt.Fprintf(&b, "%v | ", d.Scope)
			}
			fmt.Fprintf(&b, "%s |\n", cell(strings.TrimSpace(doc)))
		}
		b.WriteByte('\n')
	}
	works := func(d *config.Def) bool { return d.Support.Level == config.Effective }
	section("Node", "Broker and controller settings.", config.BrokerDefs(), true, works)
	section("Topic",
		"Set with `stele topic create --config`, `stele topic alter --config` or `stele config set --topic`.",
		config.TopicDefs(), false, works)
	section("Group", "Settings of one consumer group.", config.GroupDefs(), false, works)
	b.WriteString(providersSection)
	for _, level := range []struct {
		level       config.SupportLevel
		title, lead string
	}{
		{
			config.Tuning, "Ignored with a warning",
			"A node logs a warning when one of these is set, at startup or dynamically.",
		},
		{config.Inactive, "Parameters of unsupported features",
			"A node starts with a warning, because Kafka's example " +
				"files contain some of these. A dynamic change to a value other than the default is rejected."},
		{config.Unsupported, "Rejected", "A value other than the default is rejected, at startup and dynamically."},
	} {
		fmt.Fprintf(&b, "## %s\n\n%s\n\n| reason | settings |\n| --- | --- |\n", level.title, level.lead)
		byReason := map[string][]string{}
		for _, d := range slices.Concat(config.BrokerDefs(), config.TopicDefs(), config.GroupDefs()) {
			if d.Support.Level == level.level {
				byReason[d.Support.Reason] = append(byReason[d.Support.Reason], code(d.Name))
			}
		}
		for _, reason := range slices.Sorted(maps.Keys(byReason)) {
			fmt.Fprintf(&b, "| %s | %s |\n", reason, strings.Join(byReason[reason], ", "))
		}
		b.WriteByte('\n')
	}
	return strings.TrimRight(b.String(), "\n") + "\n"
}

// served returns the highest supported version of each API key, for broker and controller listeners.
func served() (map[int16]int16, map[int16]int16) {
	onBroker, onController := map[int16]int16{}, map[int16]int16{}
	add := func(h network.Handler) {
		served, _ := wire.Lookup(h.Key)
		newest := served.Max
		if h.MaxVersion > 0 {
			newest = min(newest, h.MaxVersion)
		}
		if h.Scopes&wire.ScopeBroker != 0 {
			onBroker[h.Key] = newest
		}
		if h.Scopes&wire.ScopeController != 0 {
			onController[h.Key] = newest
		}
	}
	for _, h := range api.NewBrokerAPI().Handlers(true) {
		add(h)
	}
	for _, h := range api.NewControllerAPI("").Handlers() {
		add(h)
	}
	// The network layer handles ApiVersions.
	add(network.Handler{Key: wire.KeyApiVersions, Scopes: wire.ScopeBroker | wire.ScopeController})
	return onBroker, onController
}

// kraftAPIs are Vote, BeginQuorumEpoch, EndQuorumEpoch and UpdateRaftVoter. Stele's controllers use their own Raft
// transport instead.
var kraftAPIs = []int16{52, 53, 54, 82}

func compatibilityPage(t *testing.T) string {
	onBroker, onController := served()
	var b strings.Builder
	b.WriteString(`# Compatibility

Generated from the protocol table and the handlers that a node registers; ` +
		"`go test ./internal/node -run TestDocs -update`" + ` regenerates it.

Kafka's column is what Apache Kafka 4.4.0 advertises. Like Kafka, Stele advertises GetTelemetrySubscriptions and PushTelemetry only if [client metrics](../how-to/client-metrics.md) have a destination.

| key | API | Kafka 4.4 | clients | controllers |
| --- | --- | --- | --- | --- |
`)
	column := func(api wire.API, scope wire.Scope, versions map[int16]int16) string {
		newest, ok := versions[api.Key]
		switch {
		case ok && api.Min == newest:
			return fmt.Sprint(newest)
		case ok:
			return fmt.Sprintf("%d-%d", api.Min, newest)
		case strings.HasPrefix(api.Name, "Sasl"): // the listener serves these itself, so they have no handler
			return fmt.Sprintf("%d-%d", api.Min, api.Max)
		case slices.Contains(kraftAPIs, api.Key):
			return "never"
		case api.Scopes&scope != 0:
			return "not yet"
		}
		return "-"
	}
	for _, api := range wire.APIs() {
		kafka := fmt.Sprintf("%d-%d", api.Min, api.Max)
		if api.Min == api.Max {
			kafka = fmt.Sprint(api.Max)
		}
		clients, controllers := column(api, wire.ScopeBroker, onBroker), column(api, wire.ScopeController, onController)
		fmt.Fprintf(&b, "| %d | %s | %s | %s | %s |\n", api.Key, api.Name, kafka, clients, controllers)
	}
	b.WriteString("\nProduce is advertised from version 0, as Kafka does, and served from 3. APIs marked never belong to KRaft; Stele's controllers use their own Raft transport ([differences](differences.md)).\n\n## Features\n\n| feature | levels | level of a new cluster |\n| --- | --- | --- |\n")
	for _, f := range metadata.SupportedFeatures() {
		fmt.Fprintf(&b, "| `%s` | %d-%d | %d |\n", f.Name, f.Min, f.Max, f.Default)
	}
	b.WriteString(`
## Files

| file | read | written |
| --- | --- | --- |
| record batches (` + "`.log`" + `) | version 2 | version 2 |
| ` + "`meta.properties`" + ` | 0, 1 | 1 (0 stays 0) |
| ` + "`.index .timeindex .txnindex .snapshot`" + `, checkpoints | Kafka 4.4's | the same |
| ` + "`__consumer_offsets`" + ` | Kafka 4.4's records | the same |
| ` + "`__cluster_metadata`" + ` and its snapshots | Kafka 4.0 to 4.4 | Kafka 4.4's records |
| [remote tier](../design/tiered-storage.md) | only Stele's, not that of a Kafka plug-in | Stele's format 1 |
`)
	counts, err := os.ReadFile("../../test/compat/kafkatests/results.md")
	if err != nil {
		t.Fatal(err)
	}
	b.WriteString("\n## Apache Kafka's own tests\n\nA selection of Kafka 4.4.0's integration tests [runs against Stele](../../test/compat/kafkatests/README.md). The last four columns count the runs that fail, by their reason. [One file](../../test/compat/kafkatests/expected-failures.txt) explains each of them.\n\n")
	b.Write(counts)
	b.WriteString("\n## Accepted differences\n\n`test/compat/differential` sends the same valid, unusual and malformed requests to Apache Kafka 4.4.0 and to Stele, and compares the responses field by field. Only the differences below are accepted. A run also fails if a listed difference no longer occurs, unless it is marked rare.\n\n| | difference | why |\n| --- | --- | --- |\n")
	for _, d := range differential.Accepted {
		id := d.ID
		if d.Rare {
			id += " (rare)"
		}
		fmt.Fprintf(&b, "| %s | %s | %s |\n", id, cell(d.What), cell(d.Reason))
	}
	return b.String()
}
