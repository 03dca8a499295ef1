package settings

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/azurestore"
	"github.com/stelelog/stele/internal/node/gcsstore"
	"github.com/stelelog/stele/internal/node/s3store"
	"github.com/stelelog/stele/internal/storage/tier"
)

var snapshotProbes = []probe{
	{"remote.log.storage.snapshot.interval.ms=1000", quickTier, 1, func(c *cluster) bool {
		uploads(c)
		c.Must(c.create("later", []int32{1}))
		return slices.ContainsFunc(c.snapshot().Topics, func(t tier.TopicDefinition) bool { return t.Name == "later" })
	}},
	{"remote.log.storage.snapshot.credentials.enable=true", quickTier, 1, func(c *cluster) bool {
		c.Must(c.do(&kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{{
			Name: "alice", Mechanism: 1, Iterations: 4096, Salt: []byte("salt"), SaltedPassword: make([]byte, 32),
		}}}))
		uploads(c)
		return len(c.snapshot().Credentials) == 1
	}},
}

// snapshot returns the metadata of the latest restore point three seconds from now.
func (c *cluster) snapshot() tier.Snapshot {
	advance(3)
	all, err := c.bucket().Points(c.t.Context())
	if err != nil || len(all) == 0 {
		c.t.Fatalf("the store has no restore point (%v), want one", err)
	}
	point, err := c.bucket().Point(c.t.Context(), all[len(all)-1].ID)
	if err != nil {
		c.t.Fatal(err)
	}
	return point.Metadata
}

const (
	inS3     = "remote.log.storage.url=s3://bucket"
	withRole = "remote.log.storage.s3.role.arn=arn:aws:iam::1:role/archive"
	inAzure  = "remote.log.storage.url=azblob://container remote.log.storage.azure.endpoint=http://127.0.0.1:PORT"
	inGCS    = "remote.log.storage.url=gs://bucket remote.log.storage.gcs.endpoint=http://127.0.0.1:PORT"
)

// storeProbes show a setting in the headers of a write. They need real sockets, which cannot be used in virtual time.
var storeProbes = []struct{ setting, given, header, want string }{
	{"remote.log.storage.s3.endpoint=http://localhost:PORT", inS3, "Host", "localhost"},
	{"remote.log.storage.s3.region=eu-north-1", inS3, "Authorization", "/eu-north-1/s3/"},
	{"remote.log.storage.s3.sse=AES256", inS3, "X-Amz-Server-Side-Encryption", "AES256"},
	{
		"remote.log.storage.s3.sse.kms.key.id=my-key", inS3 + " remote.log.storage.s3.sse=aws:kms",
		"X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id", "my-key",
	},
	{withRole, inS3, "X-Amz-Security-Token", "role/archive"},
	{"remote.log.storage.s3.role.external.id=my-id", inS3 + " " + withRole, "X-Amz-Security-Token", "my-id"},
	{"remote.log.storage.azure.account=myaccount", inAzure, "Authorization", "SharedKey myaccount:"},
	{"remote.log.storage.azure.endpoint=http://localhost:PORT", inAzure, "Host", "localhost"},
	{"remote.log.storage.gcs.endpoint=http://localhost:PORT", inGCS, "Host", "localhost"},
}

// recordWrites accepts the writes of any store and sends their headers. As STS, it issues a session token that shows
// the role and the external ID.
func recordWrites(headers chan<- http.Header) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("Action") == "AssumeRole" {
			fmt.Fprintf(w, `<AssumeRoleResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleResult>`+
				"<Credentials><AccessKeyId>key</AccessKeyId><SecretAccessKey>secret</SecretAccessKey>"+
				"<SessionToken>%s,%s</SessionToken></Credentials></AssumeRoleResult></AssumeRoleResponse>",
				r.FormValue("RoleArn"), r.FormValue("ExternalId"))
			return
		}
		r.Header.Set("Host", r.Host)
		headers <- r.Header
		switch {
		case strings.HasPrefix(r.URL.Path, "/container/"): // Azure
			w.WriteHeader(http.StatusCreated)
		case strings.HasPrefix(r.URL.Path, "/upload/"): // Google
			fmt.Fprint(w, `{"generation":"1","crc32c":"qTxfkw=="}`)
		}
	}
}

func TestSettingChangesRequests(t *testing.T) {
	headers := make(chan http.Header, 1)
	server := httptest.NewServer(recordWrites(headers))
	defer server.Close()
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "us-east-1",
		"AWS_ENDPOINT_URL_S3": server.URL, "AWS_ENDPOINT_URL_STS": server.URL,
		"AZURE_STORAGE_ACCOUNT": "other", "AZURE_STORAGE_KEY": "a2V5", "AZURE_STORAGE_CONNECTION_STRING": "",
	} {
		t.Setenv(name, value)
	}
	port := server.URL[strings.LastIndex(server.URL, ":"):]
	stores := node.Stores{"s3": s3store.Open, "azblob": azurestore.Open, "gs": gcsstore.Open}
	for _, p := range storeProbes {
		for _, with := range []string{"", p.setting} {
			settings := strings.ReplaceAll("remote.log.storage.system.enable=true "+p.given+" "+with, ":PORT", port)
			c, _, err := config.Parse(config.Sources{DataDir: "/data", Set: strings.Fields(settings)})
			if err != nil {
				t.Fatal(err)
			}
			store, err := node.OpenStore(c, nil, stores)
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
		"url=file:///store s3.region=secret", "url=s3://bucket s3.role.arn=secret",
		"url=s3://bucket s3.role.external.id=secret", "url=s3://bucket azure.account=secret",
		"url=azblob://container?sig=secret", "url=azblob://secret.blob.core.windows.net/container",
		"url=azblob://container azure.account=secret.host",
		"url=azblob://container azure.endpoint=https://host/?sig=secret",
		"url=gs://bucket gcs.endpoint=https://host/secret", "url=gs://bucket s3.endpoint=https://secret",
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
