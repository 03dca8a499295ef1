//go:build linux

package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// natsCluster is three NATS servers with JetStream, which sync every write.
type natsCluster struct {
	servers []*harness.Process
	addrs   []string
	// leaders has, for each stream, a connection to the stream's leader. Another server would forward each record, and
	// Kafka's clients talk to the leader too.
	leaders []*natsConn
	conns   []*natsConn // by server
}

// startNATS starts a cluster with so many streams of three replicas. The caller must call stop, even after an error.
func (b *bench) startNATS(streams int) (*natsCluster, error) {
	c := &natsCluster{}
	locate := exec.CommandContext(b.ctx, "bench/nats.sh")
	locate.Stderr = os.Stderr
	binary, err := locate.Output()
	if err != nil {
		return c, fmt.Errorf("bench/nats.sh: %w", err)
	}
	var routes []string
	for range 3 {
		clientPort, err := harness.ReservePort()
		if err != nil {
			return c, err
		}
		routePort, err := harness.ReservePort()
		if err != nil {
			return c, err
		}
		c.addrs = append(c.addrs, fmt.Sprint("127.0.0.1:", clientPort))
		routes = append(routes, fmt.Sprint("127.0.0.1:", routePort))
	}
	for i := range routes {
		if err := c.launch(b, strings.TrimSpace(string(binary)), i, routes); err != nil {
			return c, err
		}
	}
	for stream := range streams {
		if err := b.until("a leader of a NATS stream", func() (bool, error) { return c.createStream(stream) }); err != nil {
			return c, err
		}
	}
	return c, nil
}

// launch starts the server with the given index, and connects to it.
func (c *natsCluster) launch(b *bench, binary string, index int, routes []string) error {
	dir, err := os.MkdirTemp(b.scratch, "nats-")
	if err != nil {
		return err
	}
	settings := fmt.Sprintf("server_name: n%d\nlisten: %s\njetstream { store_dir: %q, sync_interval: always }\n"+
		"cluster { name: bench, listen: %s, routes: [nats://%s] }\n",
		index, c.addrs[index], dir, routes[index], strings.Join(routes, ", nats://"))
	file := filepath.Join(dir, "nats.conf")
	if err := os.WriteFile(file, []byte(settings), 0o644); err != nil {
		return err
	}
	server, err := harness.StartProcess(exec.Command(binary, "-c", file), filepath.Join(dir, "out.log"))
	if err != nil {
		return err
	}
	c.servers = append(c.servers, server)
	return server.Await(b.ctx, 20*time.Millisecond, func() error {
		conn, err := dialNATS(c.addrs[index])
		if err == nil {
			c.conns = append(c.conns, conn)
		}
		return err
	})
}

// createStream may be repeated. It returns false until the stream has a leader.
func (c *natsCluster) createStream(stream int) (bool, error) {
	settings := fmt.Sprintf(`{"name":"s%d","num_replicas":3,"storage":"file"}`, stream)
	// A cluster without a leader of its metadata does not respond at all.
	response, _ := c.conns[0].request(fmt.Sprint("$JS.API.STREAM.CREATE.s", stream), []byte(settings))
	for index, conn := range c.conns {
		if bytes.Contains(response, fmt.Appendf(nil, `"leader":"n%d"`, index)) {
			c.leaders = append(c.leaders, conn)
			return true, nil
		}
	}
	return false, nil
}

// write stores a record, and waits for its acknowledgement.
func (c *natsCluster) write(stream int, value []byte) error {
	response, err := c.leaders[stream].request(fmt.Sprint("s", stream), value)
	if err == nil && bytes.Contains(response, []byte(`"error"`)) {
		return fmt.Errorf("NATS has rejected a record: %s", response)
	}
	return err
}

func (c *natsCluster) pids() (pids []int) {
	for _, server := range c.servers {
		pids = append(pids, server.Pid())
	}
	return pids
}

func (c *natsCluster) stop() {
	for _, conn := range c.conns {
		conn.Close()
	}
	for _, server := range c.servers {
		server.Kill()
	}
}

// natsConn sends one request at a time in the text protocol of NATS. That is too little to justify a dependency of the module.
type natsConn struct {
	net.Conn
	lines *bufio.Reader
	inbox string // the prefix of the subjects of responses
	sent  int
}

func dialNATS(addr string) (*natsConn, error) {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	c := &natsConn{Conn: conn, lines: bufio.NewReader(conn)}
	c.inbox = fmt.Sprint("inbox.", conn.LocalAddr().(*net.TCPAddr).Port)
	_, err = fmt.Fprintf(conn, "CONNECT {\"verbose\":false}\r\nSUB %s.* 1\r\n", c.inbox)
	return c, err
}

// request publishes a message, and waits up to five seconds for the response.
func (c *natsConn) request(subject string, body []byte) ([]byte, error) {
	c.sent++
	replyTo := fmt.Sprint(c.inbox, ".", c.sent)
	if err := c.SetDeadline(time.Now().Add(5 * time.Second)); err != nil {
		return nil, err
	}
	if _, err := fmt.Fprintf(c, "PUB %s %s %d\r\n%s\r\n", subject, replyTo, len(body), body); err != nil {
		return nil, err
	}
	for {
		subject, response, err := c.receive()
		// The response to an earlier request may arrive after its timeout.
		if err != nil || subject == replyTo {
			return response, err
		}
	}
}

// receive reads the next line of the server. The subject is empty unless that line announces a message.
func (c *natsConn) receive() (subject string, body []byte, err error) {
	line, err := c.lines.ReadString('\n')
	if err != nil {
		return "", nil, err
	}
	if strings.HasPrefix(line, "PING") {
		_, err = io.WriteString(c, "PONG\r\n")
		return "", nil, err
	}
	fields := strings.Fields(line)
	if !strings.HasPrefix(line, "MSG ") {
		return "", nil, nil
	}
	size, err := strconv.Atoi(fields[len(fields)-1])
	if err != nil {
		return "", nil, err
	}
	body = make([]byte, size+len("\r\n"))
	_, err = io.ReadFull(c.lines, body)
	return fields[1], body[:size], err
}
