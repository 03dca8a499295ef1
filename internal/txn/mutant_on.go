//go:build mutants

package txn

import "os"

// The planted bug of this run is named by the environment variable STELE_MUTANT; none when it is empty.
var (
	mutantCompletesEarly    = os.Getenv("STELE_MUTANT") == "txn-completes-early"
	mutantFenceKeepsEpoch   = os.Getenv("STELE_MUTANT") == "txn-fence-keeps-epoch"
	mutantMarkersNotResumed = os.Getenv("STELE_MUTANT") == "txn-markers-not-resumed"
	mutantEpochUnchecked    = os.Getenv("STELE_MUTANT") == "txn-epoch-unchecked"
	mutantRevertKeepsLast   = os.Getenv("STELE_MUTANT") == "txn-revert-keeps-last"
)
