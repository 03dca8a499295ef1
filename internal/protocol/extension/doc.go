// Package extension declares everything that Stele adds to Apache Kafka's protocol and files: tagged fields (KIP-482),
// one API, and files in the log directories. docs/reference/extensions.md is generated from it.
//
// Start with [FormatLevel], [Fields] and [Files].
//
// # Changing a format
//
// Old and new nodes run together during an upgrade, and a node may be downgraded. The bytes in testdata must therefore
// stay valid for ever. test/compat/golden compares them with each release's copy, which -update does not rewrite.
//
// To add information that a reader may ignore, add a member to a JSON value, or a tagged field to a value of package
// schema. Values with a fixed layout cannot be extended. In the golden test, give a new tagged field a sample of its
// own, and leave that field unset in the released sample.
//
// Any other change needs a new [FormatLevel]:
//
//  1. Advertise the level as the feature [FormatLevelName]. The controller finalizes a level only on an operator's
//     request, and only if every node supports it.
//  2. Keep writing the old format until the level is finalized.
//  3. Store the level in a directory's meta.properties before the first file there has the new format, and as the
//     version of each document that has the new format. Earlier releases then reject the directory and the document.
package extension
