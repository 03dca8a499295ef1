package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"
)

// tierSuite runs whole replicas, so it also tests their part of tiered storage.
var tierSuite = suite{dir: "internal/storage/tier"}

// targets maps each mutated package to the suites that run after its own tests.
var targets = map[string][]suite{
	"internal/storage/segment":            {{dir: "internal/storage/log"}, {dir: "internal/storage/fsck"}},
	"internal/storage/fsck":               {{dir: "internal/storage/log"}, {dir: "internal/admin/dump"}},
	"internal/storage/log":                {{dir: "internal/replication/replica"}, tierSuite, {dir: "test/sim/storage"}},
	"internal/storage/tier":               {{dir: "internal/replication/replica", files: "tiered"}},
	"internal/control/quorum":             {{dir: "test/sim/control"}},
	"internal/replication/replica":        {tierSuite},
	"internal/replication/partitionstate": {{dir: "internal/replication/replica"}, tierSuite},
	"internal/control/controller":         {{dir: "test/sim/control"}},
	"internal/coordinator/txn":            {{dir: "internal/coordinator"}, {dir: "test/sim", files: "txn_"}},
	"internal/coordinator/group":          {{dir: "internal/coordinator"}, {dir: "test/sim", files: "group_"}},
	"internal/coordinator":                nil,
	"consumer":                            {{dir: "test/sim/cluster", files: "consumer_"}},
}

// commandSuite runs commands against nodes, so it also tests the operations and the diagnosis behind them.
var commandSuite = suite{dir: "internal/cli"}

// targetTrees is targets for every package in a directory and below it, so that a new package is mutated too.
var targetTrees = map[string][]suite{
	"internal/admin":     {commandSuite, {dir: "internal/console"}},
	"internal/diagnosis": {commandSuite},
	"internal/console":   nil,
	"internal/cli":       {commandSuite},
}

// allTargets returns targets together with the packages of targetTrees.
func allTargets() (map[string][]suite, error) {
	all := maps.Clone(targets)
	for root, suites := range targetTrees {
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if filepath.Ext(path) == ".go" {
				all[filepath.Dir(path)] = suites
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// runSample tests a random sample of the generated mutants, and fails if too few are killed.
func runSample(tmp string) error {
	filter, err := regexp.Compile(*match)
	if err != nil {
		return fmt.Errorf("-match: %w", err)
	}
	selected, err := regexp.Compile(*only)
	if err != nil {
		return fmt.Errorf("-packages: %w", err)
	}
	suitesOf, err := allTargets()
	if err != nil {
		return err
	}
	known := slices.Sorted(maps.Keys(suitesOf))
	dirs := slices.DeleteFunc(slices.Clone(known), func(dir string) bool { return !selected.MatchString(dir) })
	if len(dirs) == 0 {
		return fmt.Errorf("-packages: none of %v matches %q", known, *only)
	}
	files := map[string][]byte{"test/harness/mutants.go": []byte(harnessSource)}
	sites, err := instrumentPackages(dirs, files)
	if err != nil {
		return err
	}
	overlay, err := writeOverlay(tmp, files)
	if err != nil {
		return err
	}
	if *seed == 0 {
		*seed = uint64(time.Now().Unix())
	}
	fmt.Printf("sampling %d of %d mutants with -seed %d\n", min(*sample, len(sites)), len(sites), *seed)
	drawn := draw(sites, *sample, *seed)
	drawn = slices.DeleteFunc(drawn, func(s site) bool { return !filter.MatchString(s.String()) })
	if len(drawn) == 0 {
		return fmt.Errorf("no mutant of the sample matches %q", *match)
	}
	r := &runner{tmp: tmp, overlay: overlay, prepared: map[suite][]*test{}}
	killed, total := map[string]int{}, map[string]int{}
	for _, s := range drawn {
		tests, err := r.tests(s.pkg, suitesOf[s.pkg])
		if err != nil {
			return err
		}
		if total[s.pkg]++; total[s.pkg] == 1 && *unreached {
			printUnreached(sites, s.pkg, tests)
		}
		start := time.Now()
		verdict, dead, err := r.judge(s, tests)
		if err != nil {
			return err
		}
		if dead {
			killed[s.pkg]++
		}
		fmt.Printf("%s\n\t%s (%.1f s)\n", s, verdict, time.Since(start).Seconds())
	}
	sum := 0
	for _, pkg := range slices.Sorted(maps.Keys(total)) {
		fmt.Printf("%-22s %3d of %3d killed\n", pkg, killed[pkg], total[pkg])
		sum += killed[pkg]
	}
	fmt.Printf("%-22s %3d of %3d killed\n", "total", sum, len(drawn))
	if sum*100 < *minKilled*len(drawn) {
		return fmt.Errorf("fewer than %d%% of the sample were killed; add tests for the survivors", *minKilled)
	}
	return nil
}

// draw returns n sites, each with the same probability, in their original order.
func draw(sites []site, n int, seed uint64) (drawn []site) {
	indexes := rand.New(rand.NewPCG(seed, 0)).Perm(len(sites))[:min(n, len(sites))]
	slices.Sort(indexes)
	for _, i := range indexes {
		drawn = append(drawn, sites[i])
	}
	return drawn
}

func printUnreached(sites []site, pkg string, tests []*test) {
	for _, s := range sites {
		if s.pkg == pkg && !slices.ContainsFunc(tests, func(t *test) bool { return t.reached[s.key()] }) {
			fmt.Println("unreached", s)
		}
	}
}

// instrumentPackages adds the rewritten sources of the packages to files, and returns their sites.
func instrumentPackages(dirs []string, files map[string][]byte) (sites []site, _ error) {
	args := []string{"list", "-export", "-deps", "-json=ImportPath,Dir,Export,GoFiles"}
	for _, dir := range dirs {
		args = append(args, "./"+dir)
	}
	output, err := goCommand(args...)
	if err != nil {
		return nil, err
	}
	exports, sources := map[string]string{}, map[string][]string{}
	for decoder := json.NewDecoder(bytes.NewReader(output)); decoder.More(); {
		var p struct {
			ImportPath, Dir, Export string
			GoFiles                 []string
		}
		if err := decoder.Decode(&p); err != nil {
			return nil, err
		}
		exports[p.ImportPath], sources[p.Dir] = p.Export, p.GoFiles
	}
	fset := token.NewFileSet()
	open := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	imports := importer.ForCompiler(fset, "gc", open)
	for _, dir := range dirs {
		absolute, err := filepath.Abs(dir)
		if err != nil {
			return nil, err
		}
		var parsed []*ast.File
		for _, name := range sources[absolute] {
			path := filepath.Join(dir, name)
			text, readErr := os.ReadFile(path)
			f, err := parser.ParseFile(fset, path, text, parser.SkipObjectResolution)
			if err := cmp.Or(readErr, err); err != nil {
				return nil, err
			}
			parsed, files[path] = append(parsed, f), text
		}
		in := instrumenter{pkg: dir, fset: fset, info: &types.Info{
			Types: map[ast.Expr]types.TypeAndValue{}, Uses: map[*ast.Ident]types.Object{},
		}}
		checked, err := (&types.Config{Importer: imports}).Check(dir, fset, parsed, in.info)
		if err != nil {
			return nil, err
		}
		for _, f := range parsed {
			path := fset.File(f.Pos()).Name()
			files[path] = in.file(f, files[path])
		}
		files[filepath.Join(dir, "mutants.go")] = fmt.Appendf(nil, switchSource, checked.Name(), dir, len(in.sites))
		sites = append(sites, in.sites...)
	}
	return sites, nil
}
