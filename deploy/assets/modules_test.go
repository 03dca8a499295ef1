package main

import (
	"strings"
	"testing"
)

func TestEveryLinkedModuleHasALicenceAndIsInTheBillOfMaterials(t *testing.T) {
	modules, err := linkedModules()
	if err != nil {
		t.Fatal(err)
	}
	text, err := notices(modules[1:]) // Debian and others move the licence of the standard library elsewhere
	if err != nil {
		t.Fatal(err)
	}
	const client = "github.com/twmb/franz-go"
	if !strings.Contains(text, "==== "+client+" v") || !strings.Contains(billOfMaterials(modules), `"pkg:golang/`+client+"@v") {
		t.Errorf("want %s in the notices and in the bill of materials", client)
	}
	if _, err := notices([]module{{"example.com/bare", "v1.0.0", t.TempDir()}}); err == nil {
		t.Error("got notices for a module without a licence, want an error")
	}
}
