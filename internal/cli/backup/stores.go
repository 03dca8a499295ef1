package backup

import (
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/azurestore"
	"github.com/stelelog/stele/internal/node/gcsstore"
	"github.com/stelelog/stele/internal/node/s3store"
)

// Stores has the clients of all object stores, for the broker and for the commands that access a store directly.
var Stores = node.Stores{"s3": s3store.Open, "azblob": azurestore.Open, "gs": gcsstore.Open}

// override applies the flags to the settings that locate a store, each as name=value, and enables tiered storage.
func (f storeFlags) override(settings []string) ([]string, error) {
	given := map[string]string{}
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		given[name] = value
	}
	endpointSetting, isObjectStore := config.StoreEndpointSetting(given[config.RemoteLogStorageURL.Name()])
	if !isObjectStore && f.endpoint != "" {
		return nil, command.Usagef("--endpoint has no effect unless the store's URL starts with s3://, " +
			"azblob:// or gs://")
	}
	// A request to Azure or Google carries a token of the user, with which its receiver could do all that the user can.
	// So a broker alone must not choose the receiver. A request to S3 carries only a signature.
	sendsToken := endpointSetting != config.RemoteLogStorageS3Endpoint.Name()
	if endpoint := given[endpointSetting]; sendsToken && endpoint != "" && f.endpoint == "" {
		return nil, command.Usagef("the brokers reach the store at %s; to send your credentials there, "+
			"pass --endpoint %[1]s", endpoint)
	}
	settings = append(settings, "remote.log.storage.system.enable=true")
	for name, value := range map[string]string{
		endpointSetting:                                f.endpoint,
		config.RemoteLogStorageS3Region.Name():         f.region,
		config.RemoteLogStorageS3RoleARN.Name():        f.roleARN,
		config.RemoteLogStorageS3RoleExternalID.Name(): f.externalID,
		config.RemoteLogStorageAzureAccount.Name():     f.account,
	} {
		if value != "" {
			settings = append(settings, name+"="+value)
		}
	}
	return settings, nil
}
