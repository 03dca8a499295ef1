package admin

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
)

// ListOpen relies on this to skip a transactional ID that expires between ListTransactions and DescribeTransactions.
func TestWrapErrorKeepsTheProtocolError(t *testing.T) {
	t.Parallel()
	for _, cause := range []error{kerr.TransactionalIDNotFound, kerr.InvalidRequest} {
		for _, message := range []string{"", "detail"} {
			if err := WrapError("describe", cause, message); !errors.Is(err, cause) {
				t.Errorf("%q does not wrap %v", err, cause)
			}
		}
	}
}
