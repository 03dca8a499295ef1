package config

import (
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"testing/fstest"
)

func parseContainer(files fstest.MapFS, file string, env ...string) (*Broker, []Warning, error) {
	read := func(name string) ([]byte, error) { return fs.ReadFile(files, strings.TrimPrefix(name, "/")) }
	return Parse(Sources{Container: true, Env: env, File: file, ReadFile: read})
}

func TestContainerReadsTheVariablesOfKafkasImage(t *testing.T) {
	files := fstest.MapFS{
		"etc/kafka/secrets/creds": {Data: []byte("pass word\n")}, "tmp/kafka-logs": {Mode: fs.ModeDir},
	}
	for name, test := range map[string]struct {
		files fstest.MapFS
		file  string
		env   []string
		want  map[string]string
	}{
		"nothing": {want: map[string]string{
			"advertised.listeners": "PLAINTEXT://localhost:9092", "log.dirs": "/var/lib/kafka/data", "http.listen": ":9644",
		}},
		"only the advertised address": {
			env:  []string{"KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://[::1]:19092"},
			want: map[string]string{"listeners": "PLAINTEXT://:19092,CONTROLLER://127.0.0.1:9093"},
		},
		"precedence": {
			file: "num.partitions=2\nlog.retention.hours=2\nnum.replica.fetchers=2\nlog.dir=/data",
			env:  []string{"STELE_NUM_PARTITIONS=4", "KAFKA_NUM_PARTITIONS=3", "KAFKA_LOG_RETENTION_HOURS=3", "CLUSTER_ID=c"},
			want: map[string]string{
				"num.partitions": "4", "log.retention.hours": "3", "num.replica.fetchers": "2", "cluster.id": "c", "log.dirs": "",
			},
		},
		"a volume at Kafka's default directory": {files: files, want: map[string]string{"log.dirs": "/tmp/kafka-logs"}},
		"secrets and continued lines": {
			files: files,
			env: []string{
				"KAFKA_SSL_KEYSTORE_FILENAME=k.jks", "KAFKA_SSL_KEY_CREDENTIALS=creds",
				"KAFKA_LISTENER_NAME_MY__SASL_SCRAM___SHA___256_SASL_JAAS_CONFIG=Module required \\\n  a=b;\n",
			},
			want: map[string]string{
				"ssl.keystore.location": "/etc/kafka/secrets/k.jks", "ssl.key.password": "pass word",
				"listener.name.my_sasl.scram-sha-256.sasl.jaas.config": "Module required a=b;",
			},
		},
	} {
		b, _, err := parseContainer(test.files, test.file, test.env...)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		for setting, want := range test.want {
			if got, _ := b.Given(setting); got != want {
				t.Errorf("%s: %s is %q, want %q", name, setting, got, want)
			}
		}
	}
}

func TestContainerReportsVariablesWithoutEffect(t *testing.T) {
	_, warnings, err := parseContainer(nil, "", "KAFKA_HEAP_OPTS=-Xmx1G", "KAFKA_NUM_PARTITONS=2")
	if text := fmt.Sprint(warnings); err != nil || len(warnings) != 2 || !strings.Contains(text, "KAFKA_NUM_PARTITONS") {
		t.Errorf("%v, %v", warnings, err)
	}
	if _, _, err := parseContainer(nil, "", "KAFKA_SSL_KEY_CREDENTIALS=none"); err == nil {
		t.Error("a missing password file was accepted")
	}
	if b, _, _ := Parse(Sources{Env: []string{"KAFKA_NUM_PARTITIONS=3"}}); b.IsSet(NumPartitions) {
		t.Error("a KAFKA_ variable took effect outside a container")
	}
}

func TestJVMOptionsAreReportedOrStopTheStart(t *testing.T) {
	if _, warnings, err := Parse(Sources{Env: []string{"KAFKA_OPTS=-javaagent:a.jar -Dx=y"}}); len(warnings) != 2 {
		t.Errorf("expected two warnings, got %v, %v", warnings, err)
	}
	if _, _, err := Parse(Sources{Env: []string{"KAFKA_JMX_OPTS=-Djava.security.properties=f"}}); err == nil {
		t.Error("expected an error for an option that affects security")
	}
}

func TestUnusedMechanismBetweenBrokersDoesNotStopTheStart(t *testing.T) {
	if _, _, err := Parse(Sources{File: "sasl.mechanism.inter.broker.protocol=PLAINTEXT"}); err != nil {
		t.Errorf("expected no error while no listener uses SASL, got %v", err)
	}
}
