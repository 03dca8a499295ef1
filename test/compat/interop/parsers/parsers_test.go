//go:build interop

package parsers

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness/reference"
)

// base is a server.properties that both accept.
const base = `process.roles=broker,controller
node.id=1
controller.quorum.voters=1@localhost:9093
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
log.dirs=/data`

// setting is a row of one of Kafka's tables.
type setting struct{ resource, name, kind, standard, valid string }

// trial is one value of a setting, with each parser's error or "".
type trial struct {
	setting
	value        string
	kafka, stele string
}

func (c trial) line() string {
	return config.FormatProperties([]config.Property{{Key: c.name, Value: c.value}})
}

// valuesOfType are the spellings and extremes that are tried for every setting of a type.
var valuesOfType = map[string][]string{
	"BOOLEAN":  {"true", "false", "TRUE", "False", "1", "yes"},
	"SHORT":    {"-2", "-1", "0", "1", "2", "+5", "010", "32767", "32768", "1.0"},
	"INT":      {"-2147483648", "-2", "-1", "0", "1", "2", "+5", "010", "1000", "2147483647", "2147483648", "1.0", "0x10"},
	"LONG":     {"-9223372036854775808", "-3", "-2", "-1", "0", "1", "+5", "1000", "9223372036854775807", "1L", "1_000"},
	"DOUBLE":   {"-1", "0", "0.001", ".5", "5e-1", "0.5d", "0.5F", "1", "2", "1.7976931348623157E308", "0,5", "1_0"},
	"STRING":   {"other", "PLAINTEXT", "plain", "NONE", "null"},
	"LIST":     {"other", ",", "PLAINTEXT"},
	"CLASS":    {"java.lang.Object"},
	"PASSWORD": {"other"},
}

// valuesOfSetting adds values with a syntax of their own.
var valuesOfSetting = map[string][]string{
	"listeners": {
		"plaintext://:9092,controller://:9093", "PLAINTEXT://[::1]:9092,CONTROLLER://[::]:9093",
		"PLAINTEXT://::1:9092,CONTROLLER://:9093", "PLAINTEXT://my_host:9092,CONTROLLER://:9093,",
		"PLAINTEXT://127.0.0.1:9092,SSL://[::1]:9092,CONTROLLER://:9093", "PLAINTEXT://[localhost]:9092,CONTROLLER://:9093",
		"PLAINTEXT://:9092,CONTROLLER://:9092", "PLAINTEXT://[fe80::1%eth0]:9092,CONTROLLER://:9093",
	},
	"advertised.listeners": {
		"PLAINTEXT://a:1", "plaintext://a:1,CONTROLLER://a:2", "PLAINTEXT://:1", "PLAINTEXT://0.0.0.0:1",
		"PLAINTEXT://[::]:1", "PLAINTEXT://a:1,", "PLAINTEXT://a:1,CONTROLLER://0.0.0.0:2",
	},
	"listener.security.protocol.map": {
		"plaintext:plaintext, controller : plaintext", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,",
		"PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,UNUSED:other",
	},
	"controller.listener.names":             {"controller", "CONTROLLER,UNUSED"},
	"controller.quorum.voters":              {"1@[::1]:9093", "1@CONTROLLER://localhost:9093", "1@a:1,2@b:2", "1@a:1,", "1@a"},
	"controller.quorum.bootstrap.servers":   {"a:1,[::1]:2", "CONTROLLER://a:1", "a:1,a:1", "a:1,"},
	"early.start.listeners":                 {"CONTROLLER", "controller,plaintext"},
	"inter.broker.listener.name":            {"plaintext"},
	"security.inter.broker.protocol":        {"plaintext"},
	"process.roles":                         {"controller, broker", "broker,controller,broker"},
	"log.dirs":                              {"/a, /b", "/a,/a", "/a,"},
	"max.connections.per.ip.overrides":      {"127.0.0.1:5", "localhost:5", "::1:5", "[::1]:5", "127.0.0.1 : 5,"},
	"sasl.enabled.mechanisms":               {"PLAIN,AWS_MSK_IAM", "plain"},
	"ssl.endpoint.identification.algorithm": {"LDAPS"},
	"ssl.keystore.type":                     {"pem", "JCEKS", "BCFKS"},
	"group.consumer.assignors":              {"range", "range,uniform"},
	"group.coordinator.rebalance.protocols": {"classic", "CLASSIC,Consumer", "classic,consumer,share"},
	"share.auto.offset.reset":               {"EARLIEST", "by_duration:PT1H", "by_duration:P1DT2.5S", "by_duration:pt1m"},
	"leader.replication.throttled.replicas": {"*", "0:1,1:2", "0:1,", "*,0:1"},
}

var (
	number = regexp.MustCompile(`-?[0-9]+(\.[0-9]+)?`)
	word   = regexp.MustCompile(`[A-Za-z][\w.-]*`)
)

// values returns the values to try: those of the type, and those on and next to the limits of both parsers.
func (s setting) values() []string {
	values := slices.Concat([]string{"", " ", s.standard, " " + s.standard + " "}, valuesOfType[s.kind],
		valuesOfSetting[s.name])
	limits := s.valid
	if d, known := s.steleDef(); known {
		limits += " " + d.Check.Text
	}
	switch s.kind {
	case "SHORT", "INT", "LONG", "DOUBLE":
		for _, text := range number.FindAllString(limits, -1) {
			values = append(values, text)
			if n, err := strconv.ParseInt(text, 10, 64); err == nil {
				values = append(values, fmt.Sprint(n-1), fmt.Sprint(n+1))
			}
		}
	case "STRING", "LIST":
		words := []string{s.standard}
		if strings.Contains(limits, "[") { // a list of choices, rather than a description
			words = append(words, word.FindAllString(limits, -1)...)
		}
		for _, w := range words {
			values = append(values, w, strings.ToUpper(w), strings.ToLower(w))
		}
		if s.kind == "LIST" {
			values = append(values, s.standard+",", s.standard+","+s.standard)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(values)))
}

func (s setting) steleDef() (*config.Def, bool) {
	switch s.resource {
	case "topic":
		return config.TopicDef(s.name)
	case "group":
		return config.GroupDef(s.name)
	}
	return config.BrokerDef(s.name)
}

// parseWithStele returns the error of Stele's parser.
func parseWithStele(c trial) error {
	values := map[string]string{c.name: c.value}
	switch c.resource {
	case "topic":
		return config.ValidateTopic(values)
	case "group":
		return config.Layers{}.ValidateGroup(values)
	}
	_, _, err := config.Parse(config.Sources{File: base + "\n" + c.line()})
	return err
}

// runTrials gives the values of every setting in Kafka's tables to both parsers.
func runTrials(t *testing.T) (trials []trial) {
	java := func(stdin string, args ...string) []string {
		out, err := reference.RunIn(t.Context(), "", stdin,
			append([]string{"java", "-Dstele.reference.level=off", "Parse.java"}, args...)...)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Split(strings.TrimSuffix(out, "\n"), "\n")
	}
	var input strings.Builder
	for _, row := range java("", "table") {
		fields := strings.Split(row, "\t")
		s := setting{fields[0], fields[1], fields[2], fields[3], fields[4]}
		for _, value := range s.values() {
			c := trial{setting: s, value: value}
			if err := parseWithStele(c); err != nil {
				c.stele = err.Error()
			}
			trials = append(trials, c)
			input.WriteString(s.resource + "\t" + c.line())
		}
	}
	verdicts := java(input.String(), "values", base)
	if len(verdicts) != len(trials) {
		t.Fatalf("Kafka gave %d verdicts on %d values", len(verdicts), len(trials))
	}
	for i, verdict := range verdicts {
		if verdict != "ok" {
			trials[i].kafka = verdict
		}
	}
	return trials
}

var update = flag.Bool("update", false, "rewrite stricter.txt")

// stricter.txt lists the values that only Kafka accepts, apart from features that Stele declares unsupported. The reasons
// are in docs/reference/differences.md.
func TestSteleAcceptsWhatKafkaAcceptsExceptTheListedValues(t *testing.T) {
	var stricter strings.Builder
	for _, c := range runTrials(t) {
		d, known := c.steleDef()
		unsupported := known && d.Support.Level == config.Unsupported
		if c.kafka == "" && c.stele != "" && !unsupported {
			fmt.Fprintf(&stricter, "%s %s %q\n", c.resource, c.name, c.value)
		}
	}
	got := slices.Sorted(strings.Lines(stricter.String()))
	if *update {
		if err := os.WriteFile("stricter.txt", []byte(strings.Join(got, "")), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	listed, err := os.ReadFile("stricter.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range got {
		if !strings.Contains(string(listed), line) {
			t.Errorf("expected Stele to accept what Kafka accepts: %s", line)
		}
	}
}
