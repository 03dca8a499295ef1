package apply

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin/desired"
)

func TestLibrdkafkaIsToldToReconnectWithinASecond(t *testing.T) {
	files := clientListener{}.clientFiles(desired.User{Name: "shop"}, "", "/clients/shop")
	if got := files[librdkafkaClientFile]; !strings.Contains(got, "\nreconnect.backoff.max.ms=1000\n") {
		t.Errorf("the file for librdkafka is:\n%s\nwant reconnect.backoff.max.ms=1000", got)
	}
}
