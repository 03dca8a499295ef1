package settings

import (
	"net/http"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness/virtual"
)

const (
	withConsole       = "http.listen=n1:9644 "
	withRemoteConsole = withConsole + "console.remote.anonymous.enable=true "
)

var consoleProbes = []probe{
	{"console.enable=false", withConsole, 1, consoleShows("404 page not found")},
	{"console.remote.anonymous.enable=true", withConsole, 1, consoleShows("Search topics")},
	{"console.remote.plaintext.enable=true", withPlain + withConsole, 1, consoleShows("Log in to Stele")},
	{"console.listener.name=PLAINTEXT", withPlain + withRemoteConsole, 1, consoleShows("Search topics")},
	{"console.path.prefix=/stele", withRemoteConsole, 1, consoleShows(`href="/stele/groups"`)},
	{"console.read.only=true", withRemoteConsole, 1, consoleShows("This console is read-only")},
	{"console.hosts=proxy", withRemoteConsole, 1, func(c *cluster) bool {
		client := http.Client{Transport: &http.Transport{DialContext: c.Network.Attach(0).Dial, DisableKeepAlives: true}}
		req, err := http.NewRequest(http.MethodGet, "http://n1:9644/topics", nil)
		c.Must(err)
		req.Host = "proxy"
		resp, err := client.Do(req)
		c.Must(err)
		defer resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	}},
	{"console.schema.registry.url=http://n9:80", withRemoteConsole, 1, decodesWithRegistry("")},
	{
		"console.schema.registry.user.info=ann:secret", withRemoteConsole + "console.schema.registry.url=http://n9:80", 1,
		decodesWithRegistry("secret"),
	},
}

func consoleShows(text string) func(*cluster) bool {
	return func(c *cluster) bool { return strings.Contains(c.get("/topics"), text) }
}

// decodesWithRegistry observes that the console decodes a record with a registry that requires a password.
func decodesWithRegistry(password string) func(*cluster) bool {
	return func(c *cluster) bool {
		l, err := c.Network.Attach(9).Listen("tcp", "n9:80")
		c.Must(err)
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if _, given, _ := r.BasicAuth(); given == password {
				w.Write([]byte(`{"schema": "\"long\""}`))
			}
		})}
		go server.Serve(l)
		defer server.Close()
		client, err := kgo.NewClient(kgo.SeedBrokers(virtual.Address(1)), kgo.Dialer(c.Network.Attach(0).Dial),
			kgo.AllowAutoTopicCreation())
		c.Must(err)
		defer client.Close()
		record := &kgo.Record{Topic: "avro", Value: []byte{0, 0, 0, 0, 1, 2}}
		c.Must(client.ProduceSync(c.t.Context(), record).FirstErr())
		return strings.Contains(c.get("/topics/avro/p/0/0"), "Avro, schema 1")
	}
}
