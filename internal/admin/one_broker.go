package admin

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// These queries ask only one broker, so that another which hangs does not delay them.

// DescribeBrokerActivity is like DescribeActivity, but asks only one broker, within QueryTimeout.
func DescribeBrokerActivity(ctx context.Context, client *kgo.Client, broker int32, q activity.Query) (Activity, error) {
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	report, err := call.Activity.Send(ctx, client.Broker(int(broker)), q)
	if err != nil {
		return Activity{}, describeTimeout(WrapError(fmt.Sprint("list the clients of broker ", broker), err))
	}
	return Activity{Query: q, Brokers: map[int32]activity.Report{broker: report}}, nil
}

// DescribeBrokerLogDirs is like DescribeLogDirs, but asks only one broker, within QueryTimeout.
func DescribeBrokerLogDirs(ctx context.Context, client *kgo.Client, broker int32) (dirs []LogDir, err error) {
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	dirs, err = requestLogDirs(ctx, client.Broker(int(broker)), broker, nil)
	return dirs, describeTimeout(wrapFailure(fmt.Sprint("show the log directories of broker ", broker), err))
}
