package applications

import (
	_ "embed" // for ClusterFile
	"path/filepath"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/clientconfig"
)

// ClusterFile is the input of `stele apply` that gives each application a user, its ACLs and its client files.
//
//go:embed cluster.yaml
var ClusterFile string

// Credentials has the absolute paths of the client files for a secured cluster.
type Credentials struct {
	// Admin is the properties file of a user who may create topics and configure groups.
	Admin string
	// Clients is the directory into which `stele apply` has written the client files of [ClusterFile].
	Clients string
}

var clientFileNames = map[language]string{java: "java.properties", python: "librdkafka.properties"}

// StartSecured is [Start] for a cluster that requires a login. Each application connects with its own client file. If the
// file has bootstrap.servers, the application uses those instead of brokers.
func StartSecured(t *testing.T, brokers []string, credentials Credentials, except ...string) *Suite {
	t.Helper()
	s := newSuite(t, brokers, except)
	s.clientFiles = credentials.Clients
	s.asAdmin = s.login(credentials.Admin)
	s.asAuditor = s.login(filepath.Join(credentials.Clients, "auditor", clientFileNames[java]))
	s.start()
	return s
}

// login returns the options with which a Go client uses the credentials of a client file.
func (s *Suite) login(path string) []kgo.Opt {
	config, err := clientconfig.Load(path)
	s.must("reading a client file", err)
	s.t.Cleanup(config.Close)
	return []kgo.Opt{kgo.Dialer(config.Dial), kgo.SASL(config.SASL...)}
}
