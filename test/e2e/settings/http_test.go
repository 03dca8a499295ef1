package settings

import (
	"io"
	"testing"
	"time"
)

// An orchestrator restarts a node whose liveness probe fails.
func TestStalledHTTPClientsDoNotBlockHealthChecks(t *testing.T) {
	withCluster(t, "http.listen=n1:9644", 1, func(c *cluster) {
		for range 300 {
			conn, err := c.Network.Attach(9).Dial(c.t.Context(), "tcp", "n1:9644")
			c.Must(err)
			defer time.AfterFunc(10*time.Second, func() { conn.Close() }).Reset(0)
			_, _ = io.WriteString(conn, "GET /livez HTTP/1.1\r\nHost: n1\r\nContent-Length: 1\r\n\r\n")
		}
		if took := elapsed(func() {
			if page := c.get("/livez"); page != "ok\n" {
				c.t.Errorf("the page is %q", page)
			}
		}); took > 1 {
			c.t.Errorf("the health check took %v s", took)
		}
	})
}
