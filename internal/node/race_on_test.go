//go:build race

package node

// underRace is set where the race detector makes allocations larger than they are.
const underRace = true
