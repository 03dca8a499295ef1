package admin

import (
	"errors"
	"maps"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
)

func TestEveryMeaningBelongsToAnErrorOfTheProtocol(t *testing.T) {
	t.Parallel()
	unknown := maps.Clone(errorMeanings)
	for code := range int16(200) {
		if known := kerr.TypedErrorForCode(code); known != nil {
			delete(unknown, known.Message)
		}
	}
	delete(unknown, "NOT_LEADER_OR_FOLLOWER") // franz-go has the former name of this error
	if len(unknown) > 0 {
		t.Errorf("got meanings for %v, want only names of the protocol", unknown)
	}
}

func TestARejectionIsDescribedInWordsBeforeItsName(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		cause         *kerr.Error
		message, want string
	}{
		{kerr.GroupIDNotFound, "", "do it: no such group; `stele group list` shows those that exist [GROUP_ID_NOT_FOUND]"},
		{kerr.NonEmptyGroup, "It is stable.", "do it: It is stable; the group has members; stop its consumers first [NON_EMPTY_GROUP]"},
		{kerr.NotEnoughReplicas, "", "do it: too few brokers have an up-to-date copy of the partition [NOT_ENOUGH_REPLICAS]"},
		{kerr.InvalidRequest, "node.id is read-only", "do it: node.id is read-only [INVALID_REQUEST]"},
	} {
		if err := WrapError("do it", c.cause, c.message); err.Error() != c.want || !errors.Is(err, c.cause) {
			t.Errorf("got %q, want %q, wrapping %s", err, c.want, c.cause.Message)
		}
	}
}
