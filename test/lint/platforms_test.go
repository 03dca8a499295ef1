package lint

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// packageSet is a types.Importer of packages that are already checked.
type packageSet map[string]*types.Package

func (s packageSet) Import(path string) (*types.Package, error) {
	if p := s[path]; p != nil {
		return p, nil
	}
	return s["vendor/"+path], nil // a dependency of the standard library
}

// Type checking finds a missing system call or a field of another width in seconds. `make cross`, which also compiles
// the dependencies, takes minutes.
func TestTypeChecksOnReleasePlatforms(t *testing.T) {
	t.Parallel()
	fset, parsed := token.NewFileSet(), map[string]*ast.File{}
	for _, platform := range []string{"linux/amd64", "linux/arm64", "darwin/amd64", "darwin/arm64"} {
		goos, goarch, _ := strings.Cut(platform, "/")
		list := exec.Command("go", "list", "-deps", "-json=ImportPath,Dir,GoFiles,DepOnly", "./...")
		list.Dir, list.Stderr = root(t), os.Stderr
		list.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS="+goos, "GOARCH="+goarch)
		output, err := list.Output()
		if err != nil {
			t.Fatalf("%s: go list: %v", platform, err)
		}
		checked := packageSet{"unsafe": types.Unsafe}
		for decoder := json.NewDecoder(bytes.NewReader(output)); decoder.More(); { // in dependency order
			var p struct {
				ImportPath, Dir string
				GoFiles         []string
				DepOnly         bool
			}
			if err := decoder.Decode(&p); err != nil {
				t.Fatal(err)
			}
			if checked[p.ImportPath] != nil {
				continue
			}
			var sources []*ast.File
			for _, name := range p.GoFiles {
				path := filepath.Join(p.Dir, name)
				if parsed[path] == nil {
					if parsed[path], err = parser.ParseFile(fset, path, nil, parser.SkipObjectResolution); err != nil {
						t.Fatal(err)
					}
				}
				sources = append(sources, parsed[path])
			}
			config := types.Config{Importer: checked, IgnoreFuncBodies: p.DepOnly, Sizes: types.SizesFor("gc", goarch)}
			if checked[p.ImportPath], err = config.Check(p.ImportPath, fset, sources, nil); err != nil {
				t.Fatalf("%s: %v", platform, err)
			}
		}
	}
}
