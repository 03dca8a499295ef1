// Package rules turns a snapshot of a cluster or of a group into findings. The rules make no request and read no clock,
// so a saved snapshot always gives the same result. docs/design/diagnosis.md explains the design.
//
// Start at [Snapshot.Diagnose], which applies the table in rules.go. causes.go then links each [Finding] to its cause.
// [GroupSnapshot.Diagnose] explains one group in depth, with the rules in explain*.go. Both apply the rules in
// group*.go, so doctor and group explain cannot disagree about a group.
//
// A rule reports nothing for data that is missing. A rule may quote a message, but never concludes from its wording.
package rules
