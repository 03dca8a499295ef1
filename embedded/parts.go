package embedded

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/node"
)

// Part is an optional part of the broker, for Options.Parts. Each comes from a package of its own, so that a program
// links only the libraries of the parts that it uses:
//
//   - [github.com/stelelog/stele/embedded/console.Part] is the web console.
//   - [github.com/stelelog/stele/embedded/s3.Part] is the S3 client for tiered storage.
//   - [github.com/stelelog/stele/embedded/azure.Part] is the client for Azure Blob Storage.
//   - [github.com/stelelog/stele/embedded/gcs.Part] is the client for Google Cloud Storage.
//
// Start rejects other implementations.
type Part interface {
	// PartName returns the name of the part's package, such as "s3".
	PartName() string
}

// nodePart is the method that the parts have besides those of Part. It is not in Part because its argument is internal.
type nodePart interface{ AddTo(*node.Options) }

// nodeOptions returns the options that give a node the parts.
func nodeOptions(parts []Part) (node.Options, error) {
	options := node.Options{Stores: node.Stores{}}
	for _, part := range parts {
		known, ok := part.(nodePart)
		if !ok {
			return options, fmt.Errorf("Options.Parts: %T is not a part of Stele; "+
				"use console.Part, s3.Part, azure.Part or gcs.Part", part)
		}
		known.AddTo(&options)
	}
	return options, nil
}

// storeParts describes the part for each URL scheme of an object store.
var storeParts = map[string]struct{ what, name string }{
	"s3":     {"the S3 client", "s3"},
	"azblob": {"the client for Azure Blob Storage", "azure"},
	"gs":     {"the client for Google Cloud Storage", "gcs"},
}

// checkParts returns an error that says what to add, if a setting needs a part that options lacks.
func checkParts(options node.Options, c *config.Broker) error {
	err := options.CheckLinked(c)
	missing, ok := errors.AsType[*node.NotLinkedError](err)
	if !ok || errors.Is(err, node.ErrNoRegistry) {
		return err
	}
	what, name := "the web console", "console"
	if store, ok := errors.AsType[*node.NoStoreError](missing); ok {
		what, name = storeParts[store.Scheme].what, storeParts[store.Scheme].name
	}
	return fmt.Errorf("Options.Settings: %s needs %s: import github.com/stelelog/stele/embedded/%s and add "+
		"%[3]s.Part() to Options.Parts", missing.Setting, what, name)
}

// ConsoleURLs returns the addresses of the brokers' web consoles, such as "http://127.0.0.1:40231/", in the order of
// the brokers' IDs. It is empty unless Options.Parts has the console. A restart keeps the address.
func (c *Cluster) ConsoleURLs() []string {
	var urls []string
	for _, m := range c.brokers() {
		if m.httpPort != nil {
			urls = append(urls, "http://"+m.httpPort.addr+"/")
		}
	}
	return urls
}
