package lint

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/stelelog/stele"

// A layer is a package with the project packages that it may import directly. Names omit the prefix "internal/".
type layer struct {
	name string
	// imports has the last elements of their names, separated by spaces.
	// "*" allows every earlier layer, and "admin/*" package admin with all its subjects. Every layer may import the earlier
	// basic ones.
	imports string
	traits  trait
}

type trait int

const (
	basic     trait = 1 << iota // any later layer may import it
	offline                     // links no network package, even through a library
	noEffects                   // uses no clock, goroutine, global randomness or operating system; see rules
	pureLayer = offline | noEffects
)

// folders lists the folders of internal/, lowest first. A package imports only from its own folder and earlier ones.
// docs/design/architecture.md shows the same picture.
var folders = []string{
	"base", "telemetry", "protocol", "metadata", "security", "storage", "control", "replication", "coordinator",
	"server", "admin", "diagnosis", "console", "node", "cli",
}

// layers lists every production package, lowest first.
var layers = []layer{
	{"base/kafka", "", basic | pureLayer},
	{"base/fair", "", basic | pureLayer},
	{"base/saturate", "", basic | pureLayer},
	{"base/backoff", "", basic | pureLayer},
	{"base/quota", "", basic | pureLayer},
	{"base/humanize", "", basic | pureLayer},
	{"base/javahash", "", basic | pureLayer},
	{"base/invariant", "", basic | offline},
	{"base/clock", "", basic | offline},
	{"base/chans", "", offline},
	{"base/vfs", "", offline},
	{"base/config", "", basic | pureLayer},

	{"telemetry/metrics", "", 0},
	{"telemetry/profiles", "", 0},
	{"telemetry/events", "chans", offline},
	{"telemetry/activity", "", basic | pureLayer},
	{"telemetry/nodehistory", "vfs events", basic | offline},

	{"protocol/record", "", pureLayer},
	{"protocol/schema", "", pureLayer},
	{"protocol/extension", "schema", basic | pureLayer},
	{"protocol/call", "events", offline},
	{"protocol/wire", "", 0},
	{"protocol/rpc", "chans wire", 0},

	{"metadata", "record schema", pureLayer},

	{"security", "metadata", 0},
	{"security/acl", "metadata security", 0},
	{"security/authn", "metadata security", 0},
	{"security/dialcheck", "", 0},
	{"security/localhttp", "", 0},
	{"security/sourcedial", "rpc authn dialcheck", 0},

	{"storage/document", "", basic | pureLayer},
	{"storage/leaderepoch", "vfs", pureLayer},
	{"storage/history", "record leaderepoch", pureLayer},
	{"storage/index", "record vfs", pureLayer},
	{"storage/producer", "record vfs index", pureLayer},
	{"storage/diskspace", "vfs", offline},
	{"storage/diskwatch", "vfs", offline},
	{"storage/segment", "history record leaderepoch vfs index", offline},
	{"storage/log", "history events record leaderepoch vfs index producer diskspace segment", offline},
	{"storage/fsck", "record leaderepoch vfs index producer segment log", offline},
	{"storage/tier", "history events log producer leaderepoch record metadata vfs", offline},
	{"storage/tier/s3", "tier", 0},
	{"storage/tier/azure", "tier", 0},
	{"storage/tier/gcs", "tier", 0},
	{"storage/tier/storetest", "tier", 0},

	{"control/election", "", basic | pureLayer},
	{"control/balance", "", basic | pureLayer},
	{"control/controller", "events metadata", pureLayer},
	{"control/quorumrecovery", "leaderepoch metadata", pureLayer},
	{"control/quorum", "chans schema events controller metadata log fsck record leaderepoch wire rpc vfs metrics", 0},
	{"control/balancer", "chans events controller metadata quorum metrics", 0},

	{"replication/partitionstate", "history leaderepoch", pureLayer},
	{"replication/replica", "history events log index producer diskspace leaderepoch record metadata partitionstate " +
		"tier metrics fsck vfs chans", 0},
	{"replication/mirror", "chans vfs history events log record metadata partitionstate replica metrics", 0},

	{"coordinator/timeline", "events", pureLayer},
	{"coordinator/group", "schema events metadata timeline", pureLayer},
	{"coordinator/txn", "events schema metadata timeline", pureLayer},
	{"coordinator/share", "schema leaderepoch events metadata timeline", pureLayer},
	{"coordinator", "chans events timeline group txn share replica partitionstate metadata record metrics", 0},

	{"server/sharepartition", "chans events log metadata record replica partitionstate timeline share tier " +
		"wire metrics", 0},
	{"server/clientmetrics", "chans metadata record metrics", 0},
	{"server/fetchsession", "replica security", 0},
	{"server/lifecycle", "*", 0},
	{"server/interbroker", "*", 0},
	{"server/mirrorlink", "*", 0},
	{"server/restorepoint", "chans vfs call events metadata log replica tier coordinator", 0},
	{"server/schemalog", "chans call record metadata log partitionstate replica group coordinator lifecycle", 0},
	{"server/network/budget", "", offline},
	{"server/network", "chans budget wire events security authn metrics", 0},
	{"server/api", "*", 0},

	{"consumer", "record dialcheck", 0},
	{"clientconfig", "authn consumer", 0},

	{"admin/linewriter", "", 0},
	{"admin/dump", "vfs record schema leaderepoch metadata log fsck index producer group txn share quorum tier", 0},
	{"admin", "chans record call events dialcheck", 0},
	{"admin/access", "chans admin call metadata security acl authn", 0},
	{"admin/backup", "chans admin call tier", 0},
	{"admin/brokers", "chans admin call record wire rpc metadata dialcheck", 0},
	{"admin/clients", "admin call security", 0},
	{"admin/groups", "chans admin call consumer", 0},
	{"admin/history", "admin brokers call events record", 0},
	{"admin/transactions", "chans admin", 0},
	{"admin/desired", "security", noEffects},
	{"admin/applications", "admin access clients desired groups transactions call metadata security acl", 0},
	{"admin/mirror", "chans admin access applications clients groups transactions call record metadata", 0},
	{"admin/topics", "chans admin backup brokers groups history mirror call events metadata", 0},
	{"admin/records", "chans admin brokers mirror record topics call", 0},
	{"admin/payload", "record", 0},
	{"admin/schemas", "payload", 0},
	{"admin/registry", "admin payload schemas call record events security", 0},
	{"admin/apply", "admin access applications mirror topics desired payload registry call metadata security acl", 0},
	{"admin/search", "admin records payload record", 0},
	{"admin/redrive", "chans admin mirror records topics search record", 0},
	{"admin/reassign", "chans admin brokers topics metadata", 0},
	{"admin/skip", "chans admin groups records topics record", 0},
	{"admin/restore", "chans admin access applications backup brokers groups mirror topics transactions skip call record metadata tier security acl group txn share", 0},
	{"admin/recovery", "admin backup mirror restore topics tier", 0},
	{"admin/migrate", "admin brokers mirror reassign events metadata controller txn", 0},

	{"diagnosis/rules", "admin/* events metadata acl balance", noEffects},
	{"diagnosis/snapshot", "chans admin/* rules events security acl", 0},
	{"diagnosis/report", "chans admin/* rules snapshot events", 0},
	{"diagnosis/notify", "report", 0},
	{"diagnosis/watch", "chans vfs admin/* events metrics rules report notify", 0},
	{"diagnosis/bundle", "vfs admin/* rules snapshot report events", 0},

	{"console", "chans admin/* rules report desired reassign skip payload registry search redrive events security localhttp wire metadata acl", 0},

	{"node/advertise", "metadata", 0},
	{"node/datadir", "chans vfs events record metadata authn diskspace log fsck tier quorum quorumrecovery group " +
		"api admin brokers advertise", 0},
	{"node", "*", 0},
	{"node/s3store", "tier s3 authn", 0},
	{"node/azurestore", "tier azure", 0},
	{"node/gcsstore", "tier gcs", 0},
	{"node/webconsole", "console payload node", 0},
	{"node/schemaregistry", "registry node", 0},
	{"embedded", "vfs metadata log node", 0},
	{"embedded/console", "embedded node webconsole", 0},
	{"embedded/s3", "embedded node s3store", 0},
	{"embedded/azure", "embedded node azurestore", 0},
	{"embedded/gcs", "embedded node gcsstore", 0},
	{"cli/properties", "", 0},
	{"cli/provision", "config kafka properties authn", 0},
	{"cli/devcluster", "admin/* properties provision", 0},
	{"cli/pod", "chans admin/* reassign", 0},
	{"cli/memory", "*", 0},
	{"cli/command", "*", 0},
	// The groups of commands. A group imports an earlier one to do a part of its work, as `apply` deletes topics.
	{"cli/access", "*", 0},
	{"cli/backup", "*", 0},
	{"cli/brokers", "*", 0},
	{"cli/clients", "*", 0},
	{"cli/doctor", "*", 0},
	{"cli/logs", "*", 0},
	{"cli/migrate", "*", 0},
	{"cli/mirror", "*", 0},
	{"cli/records", "*", 0},
	{"cli/schemas", "*", 0},
	{"cli/transactions", "*", 0},
	{"cli/groups", "*", 0},
	{"cli/partitions", "*", 0},
	{"cli/profile", "*", 0},
	{"cli/status", "*", 0},
	{"cli/topics", "*", 0},
	{"cli/apply", "*", 0},
	{"cli/serve", "*", 0},
	{"cli", "*", 0},
	{"cmd/stele", "cli", 0},
	{"deploy/assets", "cli", 0},
}

// adminSubjects are the packages that "admin/*" allows.
var adminSubjects = []string{
	"admin", "admin/access", "admin/applications", "admin/backup", "admin/brokers", "admin/clients", "admin/groups", "admin/history",
	"admin/mirror", "admin/records", "admin/topics", "admin/transactions",
}

// layerOf returns the index of the layer in a directory relative to the module root, or -1.
func layerOf(dir string) int {
	return slices.IndexFunc(layers, func(l layer) bool { return l.name == strings.TrimPrefix(dir, "internal/") })
}

type goPackage struct {
	ImportPath string
	Imports    []string
	Deps       []string
}

func listPackages(t *testing.T, patterns ...string) []goPackage {
	t.Helper()
	// Include files behind build tags, whose imports must follow the layers too.
	command := exec.Command("go", append([]string{
		"list", "-tags=failpoints", "-deps=false", "-json=ImportPath,Imports,Deps",
	}, patterns...)...)
	command.Dir = root(t)
	output, err := command.Output()
	if err != nil {
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			t.Fatalf("go list: %v\n%s", err, exit.Stderr)
		}
		t.Fatalf("go list: %v", err)
	}
	var packages []goPackage
	decoder := json.NewDecoder(strings.NewReader(string(output)))
	for {
		var p goPackage
		if err := decoder.Decode(&p); errors.Is(err, io.EOF) {
			return packages
		} else if err != nil {
			t.Fatalf("go list output: %v", err)
		}
		packages = append(packages, p)
	}
}

func root(t *testing.T) string {
	t.Helper()
	dir, err := filepath.Abs(filepath.Join("..", ".."))
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func mayImport(from, to int) bool {
	if to < 0 || to >= from {
		return false
	}
	allowed := layers[from].imports
	if strings.Contains(allowed, "admin/*") && slices.Contains(adminSubjects, layers[to].name) {
		return true
	}
	return layers[to].traits&basic != 0 || allowed == "*" || slices.Contains(strings.Fields(allowed), path.Base(layers[to].name))
}

func TestImportsFollowTheLayers(t *testing.T) {
	t.Parallel()
	for _, p := range listPackages(t, "./...") {
		dir := strings.TrimPrefix(p.ImportPath, module+"/")
		if under(dir+"/", "test", "bench") {
			continue
		}
		from := layerOf(dir)
		if from < 0 {
			t.Errorf("%s has no layer; add it to layers", dir)
			continue
		}
		for _, imported := range p.Imports {
			if to, ours := strings.CutPrefix(imported, module+"/"); ours && !mayImport(from, layerOf(to)) {
				t.Errorf("%s imports %s but may import only %q; move shared code to a lower layer", dir, to,
					layers[from].imports)
			}
			for _, store := range []string{"s3", "azure", "gcs"} {
				opener := "internal/node/" + store + "store"
				if imported == module+"/internal/storage/tier/"+store && dir != opener {
					t.Errorf("%s imports %s; use tier.Store, which %s opens", dir, imported, opener)
				}
			}
			if strings.HasPrefix(imported, "github.com/spf13/") && !under(dir+"/", "internal/cli") && dir != "deploy/assets" {
				t.Errorf("%s imports %s; flags and commands belong in internal/cli", dir, imported)
			}
		}
		if layers[from].traits&offline != 0 && slices.Contains(p.Deps, "net") {
			t.Errorf("%s links package net; find the import with: go list -deps ./%s", dir, dir)
		}
	}
}

// The layers are in the order of their folders, and import only earlier layers, so the folders have no cycle.
func TestFoldersImportOnlyEarlierFolders(t *testing.T) {
	t.Parallel()
	entries, err := os.ReadDir(filepath.Join(root(t), "internal"))
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		if !slices.Contains(folders, entry.Name()) {
			t.Errorf("internal/%s is not one of the folders %v; move it into one", entry.Name(), folders)
		}
	}
	latest := 0
	for _, l := range layers {
		folder, _, _ := strings.Cut(l.name, "/")
		position := slices.Index(folders, folder)
		if position < 0 {
			continue // a public package or a command
		}
		if position < latest {
			t.Errorf("the layer %s comes after the folder %s, want it before", l.name, folders[latest])
		}
		latest = max(latest, position)
	}
}

// A bug in code that the oracle shares with the broker could excuse the loss that it causes.
func TestTheOracleSharesNoStorageCodeWithTheBroker(t *testing.T) {
	t.Parallel()
	for _, linked := range listPackages(t, "./test/sim/oracle")[0].Deps {
		dir, ours := strings.CutPrefix(linked, module+"/")
		if ours && !under(dir+"/", "internal/base") {
			t.Errorf("test/sim/oracle links %s, want only packages of internal/base; decode the files in the oracle", dir)
		}
	}
}

// A program that imports package embedded gets the libraries of the console and of a store only if it asks for them.
func TestEmbeddedLinksOnlyThePartsThatAProgramImports(t *testing.T) {
	t.Parallel()
	librariesOf := map[string][]string{
		"console": {module + "/internal/console"},
		"s3":      {module + "/internal/storage/tier/s3", "github.com/minio"},
		"azure":   {module + "/internal/storage/tier/azure", "github.com/Azure", "github.com/AzureAD"},
		"gcs":     {module + "/internal/storage/tier/gcs", "golang.org/x/oauth2/google", "cloud.google.com"},
	}
	for _, p := range listPackages(t, "./embedded/...") {
		for part, libraries := range librariesOf {
			for _, linked := range p.Deps {
				if path.Base(p.ImportPath) != part && under(linked+"/", libraries...) {
					t.Errorf("%s links %s, want it only in a program that imports embedded/%s", p.ImportPath, linked, part)
				}
			}
		}
	}
}

// The image should stay small, and the clouds' libraries can bring megabytes of code that Stele never runs. Google's
// storage clients link gRPC and OpenTelemetry. Apache Arrow is not listed, because current releases of azblob cannot
// list a container without it.
func TestTheBinaryLinksNoLargeLibraryThatItDoesNotUse(t *testing.T) {
	t.Parallel()
	for _, linked := range listPackages(t, "./cmd/stele")[0].Deps {
		if under(linked+"/", "google.golang.org/grpc", "go.opentelemetry.io") {
			t.Errorf("stele links %s; find the import with `go mod why`, and check the size of the image", linked)
		}
	}
}
