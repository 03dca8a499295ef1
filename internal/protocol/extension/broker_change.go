package extension

import (
	"encoding/json"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// BrokerAction is what a BrokerChange does.
type BrokerAction string

// The actions. Each can be repeated: it changes nothing for a broker that is already in the requested state.
const (
	// DescribeBrokers changes nothing. A command that waits polls with it.
	DescribeBrokers BrokerAction = "describe"
	// StartMaintenance sets the mode Maintenance, if the brokers can be stopped safely.
	StartMaintenance BrokerAction = "maintenance"
	// ResumeService ends a maintenance, or cancels a removal that has not finished.
	ResumeService BrokerAction = "resume"
	// StartRemoval sets the mode Draining, if the other nodes can take over the replicas and the quorum.
	StartRemoval BrokerAction = "drain"
	// FinishRemoval unregisters draining brokers that have no replica and no vote left. From then on, a node with the same
	// ID and one of the same log directories cannot register.
	FinishRemoval BrokerAction = "remove"
	// Readmit lets removed brokers register again.
	Readmit BrokerAction = "readmit"
)

// BrokerChange asks the active controller to apply an action to all of the brokers, or to none. It requires ALTER on the
// cluster.
type BrokerChange struct {
	Action  BrokerAction `json:"action"`
	Brokers []int32      `json:"brokers"`
	// Force starts a maintenance although it is unsafe.
	Force bool `json:"force,omitempty"`
	// DryRun gives the same response, and changes nothing.
	DryRun bool `json:"dryRun,omitempty"`
	// NewVoters is, for StartRemoval, the number of running controllers that the caller will add to the quorum.
	NewVoters int `json:"newVoters,omitempty"`
}

// BrokerChanged is the response to a BrokerChange.
type BrokerChanged struct {
	// Rejected is set if nothing was changed because of Obstacles.
	Rejected bool `json:"rejected"`
	// Obstacles are sentences that say why the action is impossible or unsafe. After a forced action they are its risks.
	Obstacles []string `json:"obstacles,omitempty"`
	// Brokers has the state of each requested broker after the action, in the order of the request.
	Brokers []BrokerProgress `json:"brokers"`
}

// BrokerProgress says how much a broker still does for the cluster.
type BrokerProgress struct {
	ID int32 `json:"id"`
	// Changed is set if the request has changed the broker's state.
	Changed    bool `json:"changed"`
	Registered bool `json:"registered"`
	// Removed is set from FinishRemoval until Readmit, or until a node with this ID and new directories registers.
	Removed  bool       `json:"removed"`
	Mode     BrokerMode `json:"mode,omitempty"`
	Fenced   bool       `json:"fenced"`
	Replicas int        `json:"replicas"`
	// Leaders counts the partitions that it leads, and MovableLeaders those of them that another broker can take over.
	Leaders        int  `json:"leaders"`
	MovableLeaders int  `json:"movableLeaders"`
	Voter          bool `json:"voter"`
	// ActiveController is set if the node leads the quorum, and MovableController if another voter can take that over.
	ActiveController  bool `json:"activeController"`
	MovableController bool `json:"movableController"`
}

// OutOfService describes a broker whose mode is not InService, or that is demoted.
type OutOfService struct {
	Mode BrokerMode `json:"mode"`
	// Since is when the mode was set, by the clock of the controller.
	Since    time.Time `json:"since"`
	Demotion Demotion  `json:"demotion,omitzero"`
}

// SetOutOfService adds the state to a broker of a DescribeCluster response.
func SetOutOfService(b *kmsg.DescribeClusterResponseBroker, state OutOfService) {
	encoded, _ := json.Marshal(state) // cannot fail
	TagOutOfService.Set(&b.UnknownTags, encoded)
}

// OutOfServiceOf returns the state of a broker of a DescribeCluster response. It is the zero value for a broker that
// may lead, and in the response of Apache Kafka.
func OutOfServiceOf(b *kmsg.DescribeClusterResponseBroker) (state OutOfService) {
	if json.Unmarshal(TagOutOfService.Get(&b.UnknownTags), &state) != nil {
		return OutOfService{}
	}
	return state
}

// Adopt hands the partitions that an operator or a tool has assigned back to the balancer. It requires ALTER on the cluster.
type Adopt struct {
	// Topics selects the partitions. Without any, it selects those of all topics.
	Topics []string `json:"topics,omitempty"`
}

// Adopted is the response to an Adopt.
type Adopted struct {
	// Partitions counts those that the balancer has left alone until now.
	Partitions int `json:"partitions"`
}
