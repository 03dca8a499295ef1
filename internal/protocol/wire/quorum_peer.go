package wire

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// KeyQuorumPeer is the key of Stele's private API between controllers. Its messages are in package extension.
const KeyQuorumPeer = extension.KeyQuorumPeer

var quorumPeer = API{KeyQuorumPeer, "QuorumPeer", 0, extension.MaxQuorumPeerVersion, 0, onController}

// RequestForKey returns an empty request for an API key, including KeyQuorumPeer, or nil for an unknown key.
func RequestForKey(key int16) kmsg.Request {
	if key == KeyQuorumPeer {
		return new(extension.QuorumPeerRequest)
	}
	return kmsg.RequestForKey(key)
}
