package lint

import (
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/stelelog/stele"

// A layer is a package with the project packages that it may import directly. Names omit the prefix "internal/".
type layer struct {
	name string
	// imports is separated by spaces. "*" allows every earlier layer. Every layer may import the earlier basic ones.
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

// layers lists every production package, lowest first.
var layers = []layer{
	{"kafka", "", basic | pureLayer},
	{"saturate", "", basic | pureLayer},
	{"backoff", "", basic | pureLayer},
	{"quota", "", basic | pureLayer},
	{"display", "", basic | pureLayer},
	{"candidate", "", basic | pureLayer},
	{"vfs", "", offline},
	{"record", "", pureLayer},
	{"config", "", pureLayer},
	{"telemetry", "", 0},
	{"telemetry/profiles", "", 0},
	{"codec", "", pureLayer},
	{"wire", "", 0},
	{"ledger", "", offline},
	{"epoch", "vfs", pureLayer},
	{"metadata", "config codec", pureLayer},
	{"security", "metadata", 0},
	{"security/acl", "metadata security", 0},
	{"security/authn", "config metadata security", 0},
	{"log/index", "record vfs", pureLayer},
	{"log/producer", "record vfs log/index", pureLayer},
	{"log/diskspace", "vfs", offline},
	{"log", "ledger record epoch vfs log/index log/producer log/diskspace", offline},
	{"controller", "metadata config", pureLayer},
	{"rebuild", "epoch metadata", pureLayer},
	{"shard", "ledger", pureLayer},
	{"group", "codec ledger metadata shard", pureLayer},
	{"txn", "codec metadata shard", pureLayer},
	{"share", "codec epoch ledger metadata shard", pureLayer},
	{"tier", "config ledger log log/producer epoch record metadata vfs", offline},
	{"tier/s3", "tier", 0},
	{"tier/storetest", "tier", 0},
	{"replica/core", "epoch", pureLayer},
	{"replica", "ledger log log/index log/producer log/diskspace epoch record metadata replica/core tier", 0},
	{"quorum", "codec ledger controller metadata log record epoch wire vfs", 0},
	{"coordinator", "ledger shard group txn share replica replica/core metadata record", 0},
	{"sharefetch", "ledger log metadata record replica replica/core shard share tier wire", 0},
	{"clientmetrics", "config metadata record", 0},
	{"broker", "*", 0},
	{"network", "wire ledger security security/authn config telemetry", 0},
	{"server", "*", 0},
	{"inspect", "vfs record config codec epoch metadata log log/index log/producer group txn share quorum tier", 0},
	{"diagnose", "", 0},
	{"consumer", "record diagnose", 0},
	{"clientconfig", "config security/authn consumer", 0},
	{"admin", "record config wire ledger metadata tier consumer security security/acl", 0},
	{"doctor", "admin config wire", 0},
	{"migrate", "admin config doctor ledger metadata", 0},
	{"console/payload", "", 0},
	{"console", "admin config console/payload doctor ledger record security wire", 0},
	{"node", "*", 0},
	{"embedded", "config vfs metadata log node", 0},
	{"cli", "*", 0},
	{"cmd/stele", "cli", 0},
	{"deploy/assets", "cli", 0},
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
		var exit *exec.ExitError
		if errors.As(err, &exit) {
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
	return layers[to].traits&basic != 0 || allowed == "*" || slices.Contains(strings.Fields(allowed), layers[to].name)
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
			if imported == module+"/internal/tier/s3" && dir != "internal/node" {
				t.Errorf("%s imports %s; use tier.Store, which internal/node opens", dir, imported)
			}
			if strings.HasPrefix(imported, "github.com/spf13/") && dir != "internal/cli" && dir != "deploy/assets" {
				t.Errorf("%s imports %s; flags and commands belong in internal/cli", dir, imported)
			}
		}
		if layers[from].traits&offline != 0 && slices.Contains(p.Deps, "net") {
			t.Errorf("%s links package net; find the import with: go list -deps ./%s", dir, dir)
		}
	}
}
