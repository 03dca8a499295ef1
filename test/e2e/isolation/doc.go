// Package isolation tests what clients experience when the network between running nodes is cut, or delivers a request late.
// The nodes are real, and run in virtual time. See docs/design/isolation.md.
package isolation
