// Package expectations tests what a cluster tells people about its declared applications, with nobody running a command.
// The nodes are real, and run in virtual time. See docs/design/applications.md.
package expectations
