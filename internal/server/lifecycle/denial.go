package lifecycle

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// denialAdvice explains why another node denies this broker's requests.
const denialAdvice = "this broker's principal lacks CLUSTER_ACTION on the cluster; the other node logs the principal " +
	"as \"access denied\": add it to super.users on all nodes, or run " +
	"`stele acl add --allow-principal PRINCIPAL --cluster --operation cluster-action,create`"

// DenialLog logs that another node denied a request of this broker, at most once a minute. Callers retry such requests,
// because an administrator can grant the permission at any time. The zero value is ready and safe for concurrent use.
type DenialLog struct{ last atomic.Pointer[time.Time] }

// Check logs resp if it is a denial. peer is the other node's address or ID.
func (d *DenialLog) Check(logger *slog.Logger, peer any, resp kmsg.Response) {
	if !isDenial(resp) {
		return
	}
	if last := d.last.Load(); (last == nil || time.Since(*last) >= time.Minute) &&
		d.last.CompareAndSwap(last, new(time.Now())) {
		logger.Error("another node denied this broker's request", "api", kmsg.NameForKey(resp.Key()), "peer", peer,
			"cause", denialAdvice)
	}
}

// seen reports whether any request was denied.
func (d *DenialLog) seen() bool { return d.last.Load() != nil }

// isDenial reports whether a response to a broker says that it lacks CLUSTER_ACTION. That fails all partitions alike.
func isDenial(resp kmsg.Response) bool {
	code := topLevelError(resp)
	switch resp := resp.(type) {
	case *kmsg.CreateTopicsResponse:
		return false // needs another permission, which the caller reports
	case *kmsg.AddPartitionsToTxnResponse:
		code = resp.ErrorCode
	case *kmsg.FetchSnapshotResponse:
		code = resp.ErrorCode
	case *kmsg.FetchResponse:
		if code = resp.ErrorCode; len(resp.Topics) > 0 && len(resp.Topics[0].Partitions) > 0 {
			code = resp.Topics[0].Partitions[0].ErrorCode
		}
	case *kmsg.ProduceResponse:
		if len(resp.Topics) > 0 && len(resp.Topics[0].Partitions) > 0 {
			code = resp.Topics[0].Partitions[0].ErrorCode
		}
	case *kmsg.InitializeShareGroupStateResponse:
		if len(resp.Topics) > 0 && len(resp.Topics[0].Partitions) > 0 {
			code = resp.Topics[0].Partitions[0].ErrorCode
		}
	case *kmsg.WriteTxnMarkersResponse:
		for _, marker := range resp.Markers {
			if len(marker.Topics) > 0 && len(marker.Topics[0].Partitions) > 0 {
				code = marker.Topics[0].Partitions[0].ErrorCode
			}
		}
	}
	return slices.Contains([]int16{kerr.ClusterAuthorizationFailed.Code, kerr.TopicAuthorizationFailed.Code}, code)
}
