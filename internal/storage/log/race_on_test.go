//go:build race

package log

// listOperations is the number of operations that test A1 runs under the race detector.
const listOperations = 1_000_000
