package applications

import (
	_ "embed" // for ClusterFile
	"fmt"
	"path/filepath"
	"strings"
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
	s.asAdmin = login(s.load(credentials.Admin))
	s.asAuditor = login(s.load(filepath.Join(credentials.Clients, "auditor", clientFileNames[java])))
	s.prepareCluster()
	s.start()
	return s
}

// DeclaredTopics returns the suite's topics as entries of the section topics of a cluster.yaml, without indentation.
func DeclaredTopics() (entries string) {
	for _, topic := range topics {
		entries += fmt.Sprintf("%s: {partitions: %d}\n", topic, partitions)
	}
	return entries
}

// StartDeclared is [Start] for a cluster to which [ClusterFile] and [DeclaredTopics] have been applied, and in which
// the share group workers starts at the earliest offset. The suite knows nothing but the client files in the directory
// clients.
func StartDeclared(t testing.TB, clients string, except ...string) *Suite {
	t.Helper()
	s := newSuite(t, nil, except)
	s.useClientFiles(clients)
	s.start()
	return s
}

// useClientFiles hands out the client files in a directory that `stele apply` has written. A running application keeps
// its old files until the suite stops and starts it, as in [Suite.AcrossFailover].
func (s *Suite) useClientFiles(clients string) {
	s.t.Helper()
	auditor := s.load(filepath.Join(clients, "auditor", clientFileNames[java]))
	s.clientFiles = clients
	s.asAuditor = login(auditor)
	s.brokers = strings.Split(auditor.Properties["bootstrap.servers"], ",")
}

func (s *Suite) load(path string) *clientconfig.Config {
	config, err := clientconfig.Load(path)
	s.must("reading a client file", err)
	s.t.Cleanup(config.Close)
	return config
}

// login returns the options with which a Go client uses the credentials of a client file.
func login(config *clientconfig.Config) []kgo.Opt {
	return []kgo.Opt{kgo.Dialer(config.Dial), kgo.SASL(config.SASL...)}
}
