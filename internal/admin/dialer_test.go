package admin

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
)

func TestAStoppedBrokerDoesNotHideAnUnrelatedError(t *testing.T) {
	d := NewDialer([]string{"first:9092"})
	d.reached["first:9092"] = true
	d.failed["second:9092"] = syscall.ECONNREFUSED

	err := d.Explain(kerr.TopicAuthorizationFailed)
	if !errors.Is(err, kerr.TopicAuthorizationFailed) || !strings.Contains(err.Error(), "second:9092") {
		t.Errorf("got %q, want both the missing permission and the stopped broker", err)
	}
}
