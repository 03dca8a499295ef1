//go:build packaging

package testcontainers

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

const image = "localhost/stele-compat:8.0.0"

// podman is an API service with storage and a network namespace of its own, so that it changes nothing on this machine.
type podman struct {
	env []string
	pid int
}

// The limits are below Podman's defaults, which a container or a CI machine may not grant.
const containersConf = `[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "DIR/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
tmp_dir = "DIR/tmp"
`

const storageConf = `[storage]
driver = "vfs"
graphroot = "DIR/images"
runroot = "DIR/run"
`

func startPodman(t *testing.T) *podman {
	dir, err := os.MkdirTemp("", "podman") // the path of a socket must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	socket := "unix://" + dir + "/api.sock"
	p := &podman{env: append(os.Environ(), "DOCKER_HOST="+socket, "IMAGE="+image, "STELE="+harness.MustBinary(t),
		"TESTCONTAINERS_RYUK_DISABLED=true", "TESTCONTAINERS_CHECKS_DISABLE=true", // both would pull an image
		"TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1", "TESTCONTAINERS_CONNECTION_MODE=docker_host", "GOWORK=off")}
	for variable, text := range map[string]string{"CONTAINERS_CONF": containersConf, "CONTAINERS_STORAGE_CONF": storageConf} {
		file := filepath.Join(dir, variable)
		if err := os.WriteFile(file, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o644); err != nil {
			t.Fatal(err)
		}
		p.env = append(p.env, variable+"="+file)
	}
	p.shell(t, "../../..", `make image-compat SHELLS=host IMAGE_BUILDER="unshare --net podman"`)
	service := exec.Command("unshare", "--net", "--mount", "sh", "-c",
		"ip link set lo up && exec podman system service --time=0 "+socket)
	service.Env = p.env
	process, err := harness.StartProcess(service, filepath.Join(dir, "service.log"))
	if err != nil {
		t.Fatal(err)
	}
	p.pid = process.Cmd.Process.Pid
	t.Cleanup(process.Kill)
	t.Cleanup(func() { p.inside(t, "/", "podman rm --all --force --time 0") })
	harness.Eventually(t, time.Minute, 50*time.Millisecond, func() error {
		_, err := os.Stat(dir + "/api.sock")
		return err
	})
	return p
}

// shell runs a script in dir, and returns its output.
func (p *podman) shell(t *testing.T, dir, script string, prefix ...string) string {
	t.Helper()
	args := append(prefix, "sh", "-ec", script)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Env = dir, p.env
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// inside is shell in the service's namespaces, where the containers' ports are published.
func (p *podman) inside(t *testing.T, dir, script string) string {
	t.Helper()
	return p.shell(t, dir, script, "nsenter", fmt.Sprint("--target=", p.pid), "--net", "--mount", "--wd=.")
}

func TestCompatibleImage(t *testing.T) {
	p := startPodman(t)
	// Each program starts containers and passes their addresses to round-trip.sh, which prints one line for each.
	for _, module := range []struct {
		name, install, run string
		containers         int
	}{
		{"java", "mvn -B -q dependency:copy-dependencies -DoutputDirectory=lib", "java -cp 'lib/*' Modules.java", 4},
		{"golang", "go build -o module .", "./module", 2},
		{"python", "python3 -m venv env; env/bin/pip install -q testcontainers==4.15.0 packaging", "env/bin/python module.py", 2},
		{"node", "npm install --ignore-scripts --no-audit --no-fund", "node module.mjs", 2},
	} {
		t.Run(module.name, func(t *testing.T) {
			dir := t.TempDir()
			p.shell(t, ".", fmt.Sprintf("cp -r %s/. round-trip.sh ../../../internal/security/authn/testdata/openssl.p12 %s",
				module.name, dir))
			p.shell(t, dir, module.install)
			out := p.inside(t, dir, module.run)
			if n := strings.Count(out, "round trip through "); n != module.containers {
				t.Errorf("expected %d round trips, got %d:\n%s", module.containers, n, out)
			}
		})
	}
	t.Run("the start script reads the file that Confluent's image generates", func(t *testing.T) {
		p.inside(t, "/", `
			podman run --detach --name file --network host $IMAGE sh -ec '
				echo listeners=PLAINTEXT://localhost:9192,CONTROLLER://localhost:9193 > /etc/kafka/kafka.properties
				kafka-storage random-uuid > /var/lib/kafka/data/cluster-id
				kafka-storage format -t $(cat /var/lib/kafka/data/cluster-id) -c /etc/kafka/kraft/server.properties
				exec kafka-server-start /etc/kafka/kafka.properties'
			podman exec file cub kafka-ready -b localhost:9192 1 60
			podman stop --time 60 file`)
	})
	t.Run("an init container waits for the broker, and health checks pass", func(t *testing.T) {
		out := p.inside(t, "/", `
			podman run --detach --name init --network host $IMAGE /opt/kafka/bin/kafka-topics.sh \
				--bootstrap-server localhost:9092 --create --if-not-exists --topic orders --partitions 3
			podman run --detach --name kafka --network host $IMAGE
			test "$(podman wait init)" = 0
			podman exec kafka kafka-topics --bootstrap-server localhost:9092 --describe
			podman exec kafka /opt/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server localhost:9092
			podman exec kafka sh -ec 'nc -z localhost 9092; /bin/nc -vz -w 2 localhost 9092; ! nc -z localhost 1'
			podman exec kafka cub kafka-ready -b localhost:9092 1 30
			podman exec kafka /bin/kafka-storage random-uuid
			podman exec kafka sh -c 'echo hello | kafka-console-producer --broker-list localhost:9092 --topic orders'
			podman exec kafka kafka-acls.sh --list || echo status $?
			podman stop --time 60 kafka
			test "$(podman wait kafka)" = 0`)
		for _, want := range []string{"PartitionCount: 3", "Produce(0): ", "`stele acl`", "status 2"} {
			if !strings.Contains(out, want) {
				t.Errorf("expected %q in:\n%s", want, out)
			}
		}
	})
}
