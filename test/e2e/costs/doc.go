// Package costs notices when a change makes Stele more expensive. It compares counts with those in testdata/recorded.json:
// the size of the binary, and the allocations, file operations and network writes of one request. The requests run in
// virtual time, so no count depends on how busy the machine is. If a new count is intended, record it with -update.
package costs
