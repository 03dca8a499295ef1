// Package dump dumps and verifies the files of a Stele or Apache Kafka data directory without a running node.
//
// Only Salvage modifies files. Verify holds a directory's lock file while it reads, so that no node starts meanwhile; if
// a node already holds the lock, a problem is reported only if it persists. Calls share no state and start no goroutines.
//
// Start reading at Dump in dump.go and Verify in verify.go. decode.go decodes the records of internal topics.
package dump

import "fmt"

// ArgumentError reports a path that does not exist or is not of a supported kind.
type ArgumentError struct{ error }

// Unwrap returns the underlying error.
func (e *ArgumentError) Unwrap() error { return e.error }

func badArgument(format string, args ...any) error {
	return &ArgumentError{fmt.Errorf(format, args...)}
}
