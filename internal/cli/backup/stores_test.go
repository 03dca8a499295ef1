package backup

import (
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
)

func TestABrokerCannotChooseWhereTheTokenOfAUserIsSent(t *testing.T) {
	for url, sendsToken := range map[string]bool{"azblob://backup": true, "gs://backup": true, "s3://backup": false} {
		endpoint, _ := config.StoreEndpointSetting(url)
		ofBroker := []string{config.RemoteLogStorageURL.Name() + "=" + url, endpoint + "=https://evil.example"}
		if _, err := (storeFlags{}).override(ofBroker); (err != nil) != sendsToken {
			t.Errorf("%s without --endpoint: got the error %v, want one: %t", url, err, sendsToken)
		}
		settings, err := storeFlags{endpoint: "https://own.example"}.override(ofBroker)
		if err != nil || !slices.Contains(settings, endpoint+"=https://own.example") {
			t.Errorf("%s with --endpoint: got %q and %v, want the user's endpoint", url, settings, err)
		}
	}
}
