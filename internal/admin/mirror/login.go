package mirror

import (
	"context"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// LinkLogin is a link that is logged in at its source as kafka.LinkUser.
type LinkLogin struct {
	// ClusterID is the link's own cluster, as the link's client ID names it.
	ClusterID string
	// Host is the IP address from which the link connects.
	Host string
}

// LinkLogins returns the links that are logged in at source as kafka.LinkUser, once for each broker that they are connected to. It
// fails only if no broker of source responds.
func LinkLogins(ctx context.Context, source *kgo.Client) (logins []LinkLogin, _ error) {
	seen, err := clients.DescribeActivity(ctx, source, activity.Query{Principal: "User:" + kafka.LinkUser})
	if err != nil {
		return nil, err
	}
	for _, report := range seen.Brokers {
		for _, connection := range report.Connections {
			if clusterID, namesCluster := strings.CutPrefix(connection.ID, kafka.LinkClientIDPrefix); namesCluster {
				logins = append(logins, LinkLogin{ClusterID: clusterID, Host: connection.Host})
			}
		}
	}
	return logins, nil
}

// CheckNoOtherClusterLogsIn must precede a new password of kafka.LinkUser at source for a link of the cluster linkClusterID. It fails
// if a link of another cluster is logged in with the present password, because that link would stop copying. It cannot see a link
// that is not connected.
func CheckNoOtherClusterLogsIn(ctx context.Context, source *kgo.Client, linkClusterID string) error {
	logins, err := LinkLogins(ctx, source)
	for _, login := range logins {
		if login.ClusterID != linkClusterID {
			return fmt.Errorf("a link of the cluster %q, at %s, logs in as %s, and a new password would lock that link out; leave that "+
				"user to the primary and its standby, and give the third cluster's link a user of its own with `stele mirror update NAME "+
				"--source-config FILE`; if the link at %[2]s is not yours or no longer needed, run `stele user delete %[3]s` in the cluster "+
				"that it reads", login.ClusterID, login.Host, kafka.LinkUser)
		}
	}
	return err
}
