//go:build chaos && packaging

package chaos

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The packaging tests run what users install. runc takes the place of Docker, on the hosts of a network.

func decode[T any](t *testing.T, text string) (v T) {
	t.Helper()
	must(t, json.Unmarshal([]byte(text), &v))
	return v
}

// image is the unpacked container image.
type image struct {
	rootfs string
	Config struct {
		User                 string
		Env, Entrypoint, Cmd []string
		Healthcheck          struct{ Test []string }
	}
}

func buildImage(t *testing.T) *image {
	dir := folder(t)
	buildah := []string{"buildah", "--storage-driver=vfs", "--root=" + dir + "/images", "--runroot=" + dir + "/run"}
	stdout(t, "make", "image", "IMAGE_BUILDER="+strings.Join(buildah, " "))
	run := func(args ...string) string { return strings.TrimSpace(stdout(t, slices.Concat(buildah, args)...)) }
	i := decode[struct{ Docker image }](t, run("inspect", "--type=image", "localhost/stele:dev")).Docker
	i.rootfs = run("mount", run("from", "localhost/stele:dev"))
	var size int
	fmt.Sscan(stdout(t, "du", "--summarize", "--bytes", i.rootfs), &size)
	t.Logf("the image has %.1f MB", float64(size)/1e6)
	// test/e2e/costs guards the size of the binary.
	binary, err := os.Stat(filepath.Join(i.rootfs, "usr/bin/stele"))
	must(t, err)
	if rest := int64(size) - binary.Size(); rest > 1e6 || i.Config.User != "1000:1000" {
		t.Errorf("the image has %d bytes beside the binary and runs as user %q, want under 1 MB and 1000:1000", rest, i.Config.User)
	}
	return &i
}

// keepsRecords writes to a cluster, restarts each container in turn, and reads the records in a group. stele is the
// command with the flags that reach the cluster.
func keepsRecords(nodes []*container, awaitReady func(*container), stele ...string) {
	t := nodes[0].t
	t.Helper()
	for _, c := range nodes {
		awaitReady(c)
	}
	want := ""
	for i, c := range nodes {
		record := fmt.Sprintln("before restart", i)
		c.exec(record, slices.Concat(stele, []string{"produce", "kept"})...)
		want += record
		c.stop()
		c.start()
		awaitReady(c)
	}
	if got := nodes[0].exec("", slices.Concat(stele, strings.Fields("consume kept --group g --stop-at-end"))...); got != want {
		t.Errorf("read %q, want %q", got, want)
	}
}

func TestPackagingImage(t *testing.T) {
	i := buildImage(t)
	healthy := func(c *container) { c.await(i.Config.Healthcheck.Test[1:]...) }
	run := func(c *container, env ...string) *container {
		c.args, c.env = slices.Concat(i.Config.Entrypoint, i.Config.Cmd), slices.Concat(i.Config.Env, env)
		c.volume("/var/lib/kafka/data")
		c.start()
		return c
	}
	t.Run("without settings", func(t *testing.T) {
		c := run(newContainer(t, i.rootfs, newNetwork(t, 1), 1, []string{"kafka"}))
		keepsRecords([]*container{c}, healthy, "stele")
	})
	t.Run("the memory limit sizes the budgets", func(t *testing.T) {
		w := newNetwork(t, 1)
		c := newContainer(t, i.rootfs, w, 1, []string{"kafka"})
		c.memory = 96 << 20
		healthy(run(c))
		c.stop()
		log, err := os.ReadFile(filepath.Join(c.bundle, "log"))
		if must(t, err); !strings.Contains(string(log), `memory="100.7 MB"`) {
			t.Errorf("want the node to report its limit of 96 MiB as 100.7 MB:\n%s", log)
		}
	})
	for _, file := range []string{"compose.yaml", "compose-cluster.yaml"} {
		t.Run(file, func(t *testing.T) {
			services := decode[struct {
				Services map[string]struct {
					Environment map[string]string
					Memory      int64 `json:"mem_limit,string"`
				}
			}](t, stdout(t, "docker-compose", "--file", "deploy/container/"+file, "config", "--format=json")).Services
			names, w := slices.Sorted(maps.Keys(services)), newNetwork(t, len(services))
			var nodes []*container
			for h, name := range names {
				var env []string
				for variable, value := range services[name].Environment {
					env = append(env, variable+"="+value)
				}
				c := newContainer(t, i.rootfs, w, h+1, names)
				c.memory = services[name].Memory
				nodes = append(nodes, run(c, env...))
			}
			inSync := func(c *container) { c.await("stele", "ready", "--in-sync") }
			keepsRecords(nodes, inSync, "stele", "--bootstrap-server", names[0]+":19092")
		})
	}
}
