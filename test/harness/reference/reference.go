// Package reference runs Apache Kafka's server, clients and tools through kafka.sh, as an oracle for tests. pom.xml
// selects the release. Running Kafka requires a JDK and Maven, so tests that do so must have a build tag. Start with
// [NewNode] and [Run].
package reference

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// Script finds kafka.sh from any working directory inside the module.
func Script() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		path := filepath.Join(dir, "test", "harness", "reference", "kafka.sh")
		if _, err := os.Stat(path); err == nil {
			return path, nil
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			return "", errors.New("test/harness/reference/kafka.sh not found above the working directory")
		}
		dir = parent
	}
}

// Run calls kafka.sh and returns its standard output. The error holds standard error.
func Run(ctx context.Context, args ...string) (string, error) {
	return RunIn(ctx, "", "", args...)
}

// RunIn is Run in a working directory ("" is the current one) with text on standard input.
func RunIn(ctx context.Context, dir, stdin string, args ...string) (string, error) {
	script, err := Script()
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, script, args...)
	cmd.Dir = dir
	cmd.Stdin = strings.NewReader(stdin)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("kafka.sh %s: %w\n%s", strings.Join(args, " "), err, errs.String())
	}
	return out.String(), nil
}

// ClassPath resolves Kafka's jars, once per machine, and returns them as a class path.
func ClassPath(ctx context.Context) (string, error) {
	out, err := Run(ctx, "classpath")
	return strings.TrimSpace(out), err
}

// ToolClass returns a tool's main class, resolving a name without dots as kafka.sh does.
func ToolClass(name string) string {
	const tools = "org.apache.kafka.tools."
	switch {
	case strings.Contains(name, "."):
		return name
	case name == "StorageTool":
		return "kafka.tools." + name
	case name == "ConsoleConsumer", name == "ConsoleShareConsumer":
		return tools + "consumer." + name
	case name == "ConsumerGroupCommand", name == "ShareGroupCommand":
		return tools + "consumer.group." + name
	case name == "ReassignPartitionsCommand":
		return tools + "reassign." + name
	}
	return tools + name
}

// Programs resolves the jars that another pom.xml names, compiles Java sources against them into dir, and returns a
// class path with both.
func Programs(ctx context.Context, pom, dir string, sources ...string) (string, error) {
	script, err := Script()
	if err != nil {
		return "", err
	}
	if pom, err = filepath.Abs(pom); err != nil {
		return "", err
	}
	var complaints strings.Builder
	resolve := exec.CommandContext(ctx, script, "classpath")
	resolve.Env, resolve.Stderr = append(os.Environ(), "STELE_REFERENCE_POM="+pom), &complaints
	jars, err := resolve.Output()
	if err != nil {
		return "", fmt.Errorf("kafka.sh classpath for %s: %w\n%s", pom, err, &complaints)
	}
	return Compile(ctx, strings.TrimSpace(string(jars)), dir, sources...)
}

// Compile compiles Java sources, if there are any, into dir, and returns the class path with them.
func Compile(ctx context.Context, classPath, dir string, sources ...string) (string, error) {
	if len(sources) == 0 {
		return classPath, nil
	}
	if out, err := exec.CommandContext(ctx, "javac",
		append([]string{"-J-XX:TieredStopAtLevel=1", "-proc:none", "-nowarn", "-cp", classPath, "-d", dir}, sources...)...).CombinedOutput(); err != nil {
		return "", fmt.Errorf("javac: %w\n%s", err, out)
	}
	return classPath + ":" + dir, nil
}

// Node is an Apache Kafka process, by default in combined broker and controller mode. It is not safe for concurrent
// use.
type Node struct {
	Dir            string // server.properties, server.log and data/
	Port           int    // clients
	ControllerPort int    // controllers

	FormatArgs []string // extra arguments for StorageTool format
	Env        []string // the whole environment of the server; nil for that of the caller
	// OwnProperties means that the caller writes server.properties and formats the directory, instead of Format. The
	// node may then have any roles, and the ports above are not used.
	OwnProperties bool

	process *harness.Process // nil while stopped
}

// NewNode calls Reserve and Format, and returns a node that is ready to start.
func NewNode(ctx context.Context, dir, clusterID string, settings ...string) (*Node, error) {
	n, err := Reserve(dir)
	if err != nil {
		return nil, err
	}
	return n, n.Format(ctx, clusterID, settings...)
}

// Reserve allocates ports for a node in dir. Call Format before Start.
func Reserve(dir string) (*Node, error) {
	n := &Node{Dir: dir}
	var err error
	n.Port, err = harness.ReservePort()
	if err != nil {
		return nil, err
	}
	n.ControllerPort, err = harness.ReservePort()
	return n, err
}

// Format writes the node's configuration and formats its directory. The name=value settings override kafka.sh's
// defaults. An empty clusterID selects a random one.
func (n *Node) Format(ctx context.Context, clusterID string, settings ...string) error {
	script, err := Script()
	if err != nil {
		return err
	}
	args := append([]string{"format", n.Dir, strconv.Itoa(n.Port), strconv.Itoa(n.ControllerPort)}, settings...)
	cmd := exec.CommandContext(ctx, script, args...)
	cmd.Env = append(os.Environ(), "STELE_REFERENCE_FORMAT="+strings.Join(n.FormatArgs, " "))
	if clusterID != "" {
		cmd.Env = append(cmd.Env, "STELE_REFERENCE_CLUSTER_ID="+clusterID)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("format: %w\n%s", err, out)
	}
	return nil
}

// Addr returns the address of the client listener.
func (n *Node) Addr() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(n.Port)) }

// ControllerAddr returns the address of the controller listener.
func (n *Node) ControllerAddr() string {
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(n.ControllerPort))
}

// Data returns the node's log directory.
func (n *Node) Data() string { return filepath.Join(n.Dir, "data") }

// Launch starts the process and returns it without waiting for readiness. Output is appended to server.log.
func (n *Node) Launch() (*harness.Process, error) {
	script, err := Script()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(script, "serve", n.Dir, strconv.Itoa(n.Port), strconv.Itoa(n.ControllerPort))
	if n.OwnProperties {
		// The command "serve" would overwrite server.properties.
		cmd = exec.Command(script, "java", "-Xmx384m", "-Dstele.reference.level=info", "kafka.Kafka",
			"server.properties")
		cmd.Dir = n.Dir
	}
	cmd.Env = n.Env
	n.process, err = harness.StartProcess(cmd, n.logPath())
	return n.process, err
}

func (n *Node) logPath() string { return filepath.Join(n.Dir, "server.log") }

// Start calls Launch and waits until Kafka logs that it has started, which follows unfencing.
func (n *Node) Start(ctx context.Context) error {
	earlier, err := os.ReadFile(n.logPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	process, err := n.Launch()
	if err != nil {
		return err
	}
	err = process.Await(ctx, 20*time.Millisecond, func() error {
		text, err := os.ReadFile(n.logPath())
		if err != nil {
			return err
		}
		// The log of an earlier process has the line too.
		started := len(text) > len(earlier) && bytes.Contains(text[len(earlier):], []byte(StartedLine))
		return harness.Expect(started, "the log lacks %q", StartedLine)
	})
	if err != nil {
		return fmt.Errorf("reference Kafka did not start: %w; see %s", err, n.logPath())
	}
	return nil
}

// StartedLine is what Kafka logs when it is ready.
const StartedLine = "Kafka Server started"

// Pid returns the process ID, or 0 if the node is not running.
func (n *Node) Pid() int { return n.process.Pid() }

// Stop shuts the node down cleanly, if it is running, and waits for it. After a minute it kills the process and returns
// an error.
func (n *Node) Stop() error {
	if n.process == nil {
		return nil
	}
	process := n.process
	n.process = nil
	if err := process.Stop(time.Minute); err != nil && !StoppedCleanly(err) {
		return fmt.Errorf("stopping reference Kafka: %w", err)
	}
	return nil
}

// StoppedCleanly reports whether err is the exit status of a JVM that has run its shutdown hooks after SIGTERM.
func StoppedCleanly(err error) bool {
	const afterSIGTERM = 128 + 15
	var exit *exec.ExitError
	return errors.As(err, &exit) && exit.ExitCode() == afterSIGTERM
}

// Kill ends the process with SIGKILL and waits for it.
func (n *Node) Kill() {
	n.process.Kill()
	n.process = nil
}
