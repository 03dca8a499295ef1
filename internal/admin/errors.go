package admin

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/protocol/call"
)

// advice maps protocol errors to a suggested action.
var advice = map[*kerr.Error]string{
	kerr.DuplicateVoter:                   "if its directory is a new one, first remove the old voter with `stele quorum remove`",
	kerr.TopicAlreadyExists:               "choose another name, or `stele topic alter` to change it",
	kerr.UnknownTopicOrPartition:          "no such topic; `stele topic list` shows those that exist",
	kerr.InvalidTopicException:            "use letters, digits, dot, dash and underscore, at most 249 of them",
	kerr.InvalidReplicationFactor:         "choose a lower replication factor, or add brokers; `stele broker list` shows them",
	kerr.InvalidPartitions:                "the number of partitions must be positive, and can only grow",
	kerr.NonEmptyGroup:                    "the group has members; stop its consumers first",
	kerr.GroupIDNotFound:                  "no such group; `stele group list` shows those that exist",
	kerr.InvalidConfig:                    "`stele config get --topic TOPIC --all`, or --broker ID --all, lists the settings with their values",
	kerr.MessageTooLarge:                  "the batch is larger than the topic allows; `stele config get --topic TOPIC max.message.bytes` shows the limit",
	kerr.TopicDeletionDisabled:            "the brokers let nobody delete topics, because they run with delete.topic.enable=false",
	kerr.NotLeaderForPartition:            "leadership just moved; try again",
	kerr.BrokerIDNotRegistered:            "no such broker; `stele cluster describe` lists them",
	kerr.MismatchedEndpointType:           "that is a controller listener; set --bootstrap-server to a client listener (default 127.0.0.1:9092)",
	kerr.CoordinatorNotAvailable:          "the coordinator is starting or down, or there are fewer brokers than the replication factor of its topic; `stele cluster describe` lists them",
	kerr.CoordinatorLoadInProgress:        "the coordinator is loading; try again",
	kerr.DelegationTokenAuthDisabled:      "set the same delegation.token.secret.key on every node",
	kerr.DelegationTokenRequestNotAllowed: "log in with a user's password or a client certificate, and not with a token; --profile or --command-config selects the login",
	kerr.TransactionalIDNotFound:          "no such transactional id; `stele txn list` shows those that exist",
}

// WrapError returns an error that names the operation, the cause, the broker's optional message and, for known protocol
// errors, a suggested action. It returns nil for nil.
func WrapError(what string, err error, message ...string) error {
	return WrapTopicError(what, "", err, message...)
}

// WrapTopicError is like WrapError, but a suggested command names the topic, unless that is "".
func WrapTopicError(what, topic string, err error, message ...string) error {
	if err == nil {
		return nil
	}
	if rejected, ok := errors.AsType[*call.Error](err); ok {
		message = append(message, rejected.Message)
	}
	detail := ""
	for _, m := range message {
		detail = cmp.Or(m, detail)
	}
	if protocol, ok := errors.AsType[*kerr.Error](err); ok {
		// The name of the error comes last, because it serves only to search for it.
		return fmt.Errorf("%s: %s [%w]", what, describeRejection(protocol, topic, detail), ErrorName{Err: protocol})
	}
	if detail != "" {
		return fmt.Errorf("%s: %w (%s)", what, withoutGuess(err), detail)
	}
	return fmt.Errorf("%s: %w", what, withoutGuess(err))
}

// describeRejection says why a broker has rejected a request and, if that is known, what to do. message is the broker's, or "".
func describeRejection(protocol *kerr.Error, topic, message string) string {
	if strings.HasPrefix(message, protocol.Message+":") {
		message = "" // the broker only repeats the name of its error
	}
	if protocol == kerr.UnknownTopicOrPartition && strings.HasPrefix(message, "no topic ") {
		message = "" // the advice says the same
	}
	todo := advice[protocol]
	if topic != "" {
		todo = strings.ReplaceAll(todo, "--topic TOPIC", "--topic "+topic)
	}
	if message != "" && todo != "" {
		return strings.TrimSuffix(message, ".") + "; " + todo
	}
	return cmp.Or(message, todo, ErrorMeaning(protocol.Message), protocol.Description)
}

// ErrNoSuchGroup is wrapped by the errors of queries about an unknown group.
var ErrNoSuchGroup = errors.New("no such group; `stele group list` shows those that exist")

// IsTopicExists reports whether err is TOPIC_ALREADY_EXISTS.
func IsTopicExists(err error) bool { return errors.Is(err, kerr.TopicAlreadyExists) }

// IsDenied reports whether err is an authorization error.
func IsDenied(err error) bool {
	return errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed) ||
		errors.Is(err, kerr.ClusterAuthorizationFailed) || errors.Is(err, kerr.TransactionalIDAuthorizationFailed)
}

// IsUnknownTopic reports whether err is UNKNOWN_TOPIC_OR_PARTITION.
func IsUnknownTopic(err error) bool { return errors.Is(err, kerr.UnknownTopicOrPartition) }

// ErrorName prints only the name of a protocol error, and keeps the error visible to errors.Is.
type ErrorName struct{ Err *kerr.Error }

func (e ErrorName) Error() string { return e.Err.Message }
func (e ErrorName) Unwrap() error { return e.Err }
