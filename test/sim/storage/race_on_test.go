//go:build race

package storage

// The race detector is slow, so test only every stride-th injection point.
const stride = 9
