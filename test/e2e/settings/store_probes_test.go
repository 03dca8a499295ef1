package settings

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/s3store"
	"github.com/stelelog/stele/internal/storage/tier"
)

var snapshotProbes = []probe{
	{"remote.log.storage.snapshot.interval.ms=1000", quickTier, 1, func(c *cluster) bool {
		uploads(c)
		c.must(c.create("later", []int32{1}))
		return len(c.snapshot().Topics) == 2
	}},
	{"remote.log.storage.snapshot.credentials.enable=true", quickTier, 1, func(c *cluster) bool {
		c.must(c.do(&kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{{
			Name: "alice", Mechanism: 1, Iterations: 4096, Salt: []byte("salt"), SaltedPassword: make([]byte, 32),
		}}}))
		uploads(c)
		return len(c.snapshot().Credentials) == 1
	}},
}

// snapshot returns the cluster snapshot that is stored three seconds from now.
func (c *cluster) snapshot() *tier.Snapshot {
	advance(3)
	all, err := c.bucket().Snapshots(c.t.Context())
	if err != nil || len(all) != 1 {
		c.t.Fatalf("%d snapshots: %v", len(all), err)
	}
	return all[0]
}

// s3Probes show a setting in the headers of a write. They need real sockets, which cannot be used in virtual time.
var s3Probes = []struct{ setting, given, header, want string }{
	{"remote.log.storage.s3.endpoint=http://localhost:PORT", "", "Host", "localhost"},
	{"remote.log.storage.s3.region=eu-north-1", "", "Authorization", "/eu-north-1/s3/"},
	{"remote.log.storage.s3.sse=AES256", "", "X-Amz-Server-Side-Encryption", "AES256"},
	{
		"remote.log.storage.s3.sse.kms.key.id=my-key", "remote.log.storage.s3.sse=aws:kms",
		"X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id", "my-key",
	},
}

func TestSettingChangesRequests(t *testing.T) {
	headers := make(chan http.Header, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		r.Header.Set("Host", r.Host)
		headers <- r.Header
	}))
	defer server.Close()
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "us-east-1",
		"AWS_ENDPOINT_URL_S3": server.URL,
	} {
		t.Setenv(name, value)
	}
	for _, p := range s3Probes {
		setting := strings.Replace(p.setting, ":PORT", server.URL[strings.LastIndex(server.URL, ":"):], 1)
		for _, with := range []string{"", setting} {
			c, _, err := config.Parse(config.Sources{DataDir: "/data", Set: strings.Fields(
				"remote.log.storage.system.enable=true remote.log.storage.url=s3://bucket " + p.given + " " + with)})
			if err != nil {
				t.Fatal(err)
			}
			store, err := node.OpenStore(c, nil, s3store.Open)
			if err == nil {
				err = store.Put(t.Context(), "x", tier.BodyOf([]byte("x")))
			}
			if err != nil {
				t.Fatal(err)
			}
			if got := (<-headers).Get(p.header); strings.Contains(got, p.want) != (with != "") {
				t.Errorf("with %q, %s is %q", with, p.header, got)
			}
		}
	}
}

func TestInvalidStoreSettingsAreRejectedWithoutRepeatingThem(t *testing.T) {
	for _, settings := range []string{
		"url=s3://key:secret@bucket", "url=s3:///secret", "url=s3://bucket s3.endpoint=https://key:secret@host",
		"url=s3://bucket s3.endpoint=secret:9000", "url=s3://bucket s3.sse.kms.key.id=secret",
		"url=file:///store s3.region=secret",
	} {
		set := []string{"remote.log.storage.system.enable=true"}
		for setting := range strings.FieldsSeq(settings) {
			set = append(set, "remote.log.storage."+setting)
		}
		if _, _, err := config.Parse(config.Sources{DataDir: "/data", Set: set}); err == nil ||
			strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", settings, err)
		}
	}
}
