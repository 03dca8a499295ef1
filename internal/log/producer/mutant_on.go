//go:build mutants

package producer

import (
	"os"
)

// The planted bug of this run is named by the environment variable STELE_MUTANT; none when it is empty.
var (
	mutantStableTooEarly = os.Getenv("STELE_MUTANT") == "log-stable-too-early"
)
