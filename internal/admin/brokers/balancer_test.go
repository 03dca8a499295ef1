package brokers

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// ignoringController responds as Apache Kafka does: with success, and without the tagged field.
type ignoringController struct{}

func (ignoringController) Request(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
	return req.ResponseKind(), nil
}

func TestAControllerThatIgnoresTheFieldIsAnError(t *testing.T) {
	_, describeErr := DescribeBalancer(t.Context(), ignoringController{})
	_, changeErr := Change(t.Context(), ignoringController{}, "change", extension.BrokerChange{})
	_, adoptErr := AdoptPartitions(t.Context(), ignoringController{}, nil)
	for _, err := range []error{describeErr, changeErr, adoptErr} {
		if !errors.Is(err, admin.ErrNotSupported) {
			t.Errorf("want ErrNotSupported, got %v", err)
		}
	}
}

func TestWaitingOutlastsAnElectionButNotAnOutage(t *testing.T) {
	for outage, survives := range map[time.Duration]bool{10 * time.Second: true, time.Hour: false} {
		synctest.Test(t, func(t *testing.T) {
			// The failures start late, so that a limit that counted from the first step would end the wait.
			begins := time.Now().Add(2 * failurePatience)
			err := await(t.Context(), 0, func(string) {}, func() (string, error) {
				switch since := time.Since(begins); {
				case since < 0:
					return "copying", nil
				case since < outage:
					return "", errors.New("no controller")
				}
				return "", nil
			})
			if (err == nil) != survives {
				t.Errorf("after an outage of %v: want success to be %v, got %v", outage, survives, err)
			}
		})
	}
}
