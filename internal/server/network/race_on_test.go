//go:build race

package network

// underRace is set under the race detector, which inflates allocations.
const underRace = true
