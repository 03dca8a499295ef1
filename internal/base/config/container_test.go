package config

import (
	"fmt"
	"io/fs"
	"regexp"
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
				"KAFKA_LISTENERS=MY_SASL://:9092,CONTROLLER://:9093",
				"KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=MY_SASL:SASL_SSL,CONTROLLER:PLAINTEXT",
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

func TestContainerReadsTheVariablesAndTheVolumeOfBitnamisImage(t *testing.T) {
	b, _, err := parseContainer(fstest.MapFS{"bitnami/kafka": {Mode: fs.ModeDir}}, "",
		"KAFKA_CFG_LISTENERS=CLIENT://:9092,CONTROLLER://:9093", "KAFKA_LISTENERS=PLAINTEXT://:9092",
		"KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=CLIENT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT", "KAFKA_KRAFT_CLUSTER_ID=c")
	if err != nil {
		t.Fatal(err)
	}
	if protocol, _ := b.SecurityProtocol(b.ClientListeners()[0].Name); protocol != securityProtocols["SASL_PLAINTEXT"] {
		t.Errorf("clients use %v, want SASL_PLAINTEXT", protocol)
	}
	for name, want := range map[string]string{"log.dirs": "/bitnami/kafka/data", "cluster.id": "c", "ssl.client.auth": "required"} {
		if got, _ := b.Given(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

func TestIgnoredInputThatAsksForSecurityStopsTheStart(t *testing.T) {
	for _, pair := range []string{
		"KAFKA_CLIENT_USERS=s3cret", "KAFKA_CLIENT_PASSWORDS=s3cret", "KAFKA_TLS_OUTSIDE_CLIENT_AUTH=required",
		"KAFKA_CERTIFICATE_PASSWORD=s3cret", "ALLOW_PLAINTEXT_LISTENER=no", "KAFKA_CFG_LISTENERS_FILE=/run/secrets/l",
		"KAFKA_LISTNERS=SSL://:9092", "STELE_AUTHORISER_CLASS_NAME=a", "KAFKA_AUTHORIZER_CLASS=a", "KAFKA_ENABLE_SASL=true",
		"KAFKA_SECURITY_PROTOCOL=SASL_SSL", "KAFKA_LISTENER_NAME_TYPO_SSL_CLIENT_AUTH=required",
		"KAFKA_LISTENER_NAME_MY_SSL_SSL_CLIENT_AUTH=required", "KAFKA_CFG_SASL_ENABLED_MECHANISMS=PLAIN",
	} {
		variable, _, _ := strings.Cut(pair, "=")
		_, _, err := parseContainer(nil, "", pair)
		if text := fmt.Sprint(err); !strings.Contains(text, variable) || strings.Contains(text, "s3cret") {
			t.Errorf("%s: got %v, want an error that names the variable and no secret", pair, err)
		}
	}
	if _, _, err := parseContainer(nil, "", "KAFKA_SECURITY_PROTOCOL=PLAINTEXT", "KAFKA_TLS_SERVICE_HOST=10.0.0.1", "KAFKA_CLIENT_USERS=",
		"KAFKA_TLS_PORT_9093_TCP=tcp://10.0.0.1:9093", "ALLOW_PLAINTEXT_LISTENER=yes", "KAFKA_ENABLE_KRAFT=yes"); err != nil {
		t.Errorf("variables that ask for no security: got %v, want no error", err)
	}
}

func TestContainerIgnoresNoMountedFile(t *testing.T) {
	const confluent, bitnami = "/etc/kafka/kafka.properties", "/bitnami/kafka/config/server.properties"
	files := fstest.MapFS{}
	src := Sources{ReadFile: func(name string) ([]byte, error) { return fs.ReadFile(files, name[1:]) }}
	expect := func(named, want string) {
		t.Helper()
		if got, err := src.ContainerFile(named); got != want || err != nil {
			t.Errorf("the file for %q is %q (%v), want %q", named, got, err, want)
		}
	}
	expect(confluent, "")
	expect("/missing.properties", "/missing.properties")
	files[bitnami[1:]] = &fstest.MapFile{}
	expect("", bitnami)
	files[confluent[1:]] = &fstest.MapFile{}
	expect(confluent, confluent)
	if file, err := src.ContainerFile(""); err == nil {
		t.Errorf("%s was chosen among two files, want an error", file)
	}
}

func TestTheErrorForZooKeeperPrintsVariablesThatWork(t *testing.T) {
	for _, variables := range []string{
		"KAFKA_ZOOKEEPER_CONNECT=zk:2181 KAFKA_ADVERTISED_HOST_NAME=kafka",
		"KAFKA_CFG_ZOOKEEPER_CONNECT=zk:2181 KAFKA_CFG_LISTENERS=PLAINTEXT://:9092",
		"KAFKA_ZOOKEEPER_CONNECT=zk:2181 KAFKA_BROKER_ID=7 KAFKA_ADVERTISED_LISTENERS=IN://kafka:9093,OUT://localhost:9092 " +
			"KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:PLAINTEXT,OUT:PLAINTEXT KAFKA_INTER_BROKER_LISTENER_NAME=IN",
	} {
		env := strings.Fields(variables)
		_, _, err := parseContainer(nil, "", env...)
		advice := fmt.Sprint(err)
		corrected := regexp.MustCompile(`KAFKA_\w+=\S+`).FindAllString(advice, -1)
		if !strings.Contains(advice, "ZooKeeper") || len(corrected) == 0 {
			t.Fatalf("%s: got %v, want an error that names ZooKeeper and variables", variables, err)
		}
		for _, pair := range env[1:] {
			if variable, _, _ := strings.Cut(pair, "="); !strings.Contains(advice, variable+"=") {
				corrected = append(corrected, pair)
			}
		}
		if _, _, err := parseContainer(nil, "", corrected...); err != nil {
			t.Errorf("the advised variables %v: got %v, want no error", corrected, err)
		}
	}
}
