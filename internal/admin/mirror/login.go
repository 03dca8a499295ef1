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

// CheckNoOtherClusterLogsIn must precede a new password of kafka.LinkUser at source for a link of the cluster linkClusterID. It fails
// if a link of another cluster is logged in with the present password, because that link would stop copying. It cannot see a link
// that is not connected. It also fails if no broker of source responds.
func CheckNoOtherClusterLogsIn(ctx context.Context, source *kgo.Client, linkClusterID string) error {
	seen, err := clients.DescribeActivity(ctx, source, activity.Query{Principal: "User:" + kafka.LinkUser})
	if err != nil {
		return err
	}
	for _, report := range seen.Brokers {
		for _, connection := range report.Connections {
			clusterID, namesCluster := strings.CutPrefix(connection.ID, kafka.LinkClientIDPrefix)
			if namesCluster && clusterID != linkClusterID {
				return fmt.Errorf("a link of the cluster %s, at %s, logs in as %s, and a new password would lock that link out; only one "+
					"cluster can have that user, so leave it to the primary and its standby, and give the third cluster's link a user of "+
					"its own with `stele mirror update NAME --source-config FILE`", clusterID, connection.Host, kafka.LinkUser)
			}
		}
	}
	return nil
}
