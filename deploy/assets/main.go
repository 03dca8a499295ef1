// Command assets writes the generated files of a release into a directory: manual pages in man, completion scripts in
// completions, the licence notices and the bill of materials in doc, the container image's file system without the binary
// in rootfs, and what the compatible image adds to that in compat. The output depends only on the source and on SOURCE_DATE_EPOCH.
package main

import (
	"encoding/pem"
	"errors"
	"log"
	"os"
	"path/filepath"

	"github.com/spf13/cobra/doc"
	"golang.org/x/crypto/x509roots/fallback/bundle"

	"github.com/stelelog/stele/internal/cli"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: assets DIRECTORY")
	}
	if err := write(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func write(dir string) error {
	if err := os.RemoveAll(filepath.Join(dir, "compat")); err != nil { // links cannot be overwritten
		return err
	}
	for _, name := range []string{
		"man", "completions", "rootfs/etc/ssl/certs", "rootfs/etc/kafka/secrets", "rootfs/mnt/shared/config",
		"rootfs/tmp", "data", "doc", "rootfs/usr/share/doc/stele",
	} {
		if err := os.MkdirAll(filepath.Join(dir, name), 0o755); err != nil {
			return err
		}
	}
	modules, err := linkedModules()
	if err != nil {
		return err
	}
	licences, err := notices(modules)
	if err != nil {
		return err
	}
	root := cli.Commands()
	root.DisableAutoGenTag = true
	header := &doc.GenManHeader{Section: "1", Source: "Stele", Manual: "Stele Manual"}
	file := func(name, text string) error { return os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644) }
	return errors.Join(
		doc.GenManTree(root, header, filepath.Join(dir, "man")),
		root.GenBashCompletionFileV2(filepath.Join(dir, "completions/stele.bash"), true),
		root.GenZshCompletionFile(filepath.Join(dir, "completions/_stele")),
		root.GenFishCompletionFile(filepath.Join(dir, "completions/stele.fish"), true),
		os.Chmod(filepath.Join(dir, "rootfs/tmp"), os.ModeSticky|0o777),
		file("doc/THIRD-PARTY-NOTICES", licences),
		file("rootfs/usr/share/doc/stele/THIRD-PARTY-NOTICES", licences),
		file("doc/stele.cdx.json", billOfMaterials(modules)),
		file("rootfs/etc/passwd", "stele:x:1000:1000:Stele:/var/lib/kafka/data:/sbin/nologin\n"),
		file("rootfs/etc/group", "stele:x:1000:\n"),
		file("rootfs/etc/ssl/certs/ca-certificates.crt", publicRoots()),
		writeCompat(filepath.Join(dir, "compat")),
	)
}

// compatScripts are the scripts of the compatible image, by path. Testcontainers modules call those of Confluent's image
// one by one, and append to configure or empty ensure beforehand.
var compatScripts = map[string]string{
	"usr/libexec/stele-compat":         `exec stele compat "${0##*/}" "$@"`,
	"etc/kafka/docker/run":             "exec stele compat launch",
	"etc/confluent/docker/launch":      "exec stele compat launch",
	"etc/confluent/docker/bash-config": "set -o errexit",
	"etc/confluent/docker/configure":   "# Stele reads the KAFKA_ variables itself.",
	"etc/confluent/docker/ensure":      "# Stele checks its directories itself.",
	"usr/bin/nc": `# BusyBox's nc lacks -z, with which health checks try a port.
for argument; do
	if [[ $argument =~ ^-[a-z0-9]*z ]]; then exec stele compat nc "$@"; fi
done
exec busybox nc "$@"`,
	"etc/confluent/docker/run": `set -o errexit
/etc/confluent/docker/configure
/etc/confluent/docker/ensure
exec /etc/confluent/docker/launch`,
}

// writeCompat writes the scripts, and links to the wrapper under the names that Kafka's images use.
func writeCompat(root string) (err error) {
	create := func(name string, write func(path string) error) {
		path := filepath.Join(root, name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o755), write(path))
	}
	for name, text := range compatScripts {
		create(name, func(path string) error { return os.WriteFile(path, []byte("#!/bin/bash\n"+text+"\n"), 0o755) })
	}
	link := func(path string) error { return os.Symlink("/usr/libexec/stele-compat", path) }
	for _, name := range cli.CompatScripts() {
		create("opt/kafka/bin/"+name+".sh", link)
		create("opt/bitnami/kafka/bin/"+name+".sh", link)
		create("usr/bin/"+name, link)
		create("bin/"+name, link) // in Confluent's image, /bin is /usr/bin
	}
	create("bin/nc", func(path string) error { return os.Symlink("/usr/bin/nc", path) })
	return err
}

// publicRoots returns Mozilla's CA certificates, for S3 and OAuth servers. The build machine's would differ from build to
// build, and may include private ones. Roots with constraints are left out, because a PEM file cannot express them.
func publicRoots() string {
	var text []byte
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return string(text)
}
