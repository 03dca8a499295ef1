//go:build race

package log

// listOperations is the least number of reads and appends in TestReadersAreConsistentUnderARollingWriter. The race
// detector gets more of them, because each is another chance to observe a race.
const listOperations = 100_000

// repeatsWithFailures is false, because the race detector makes the repetitions slow, and they add no concurrency.
const repeatsWithFailures = false
