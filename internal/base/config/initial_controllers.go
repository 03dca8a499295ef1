package config

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
)

// InitialController is one of the first voters of a dynamic quorum (KIP-853).
type InitialController struct {
	QuorumVoter
	DirectoryID kafka.UUID // of its metadata directory
}

// ParseInitialControllers reads the value of --initial-controllers, a list of ID@HOST:PORT:DIRECTORY_ID. It rejects an
// empty list, reserved directory IDs, and node or directory IDs that occur twice.
func ParseInitialControllers(text string) (controllers []InitialController, err error) {
	for _, part := range SplitList(text) {
		malformed := fmt.Errorf("%q is not of the form ID@HOST:PORT:DIRECTORY_ID", part)
		colon := strings.LastIndexByte(part, ':')
		voter, ok := parseQuorumVoter(part[:max(colon, 0)])
		if !ok || voter.Host == "" {
			return nil, malformed
		}
		directory, err := kafka.ParseUUID(part[colon+1:])
		if err != nil {
			return nil, fmt.Errorf("%w: %w", malformed, err)
		}
		if directory.Reserved() {
			return nil, fmt.Errorf("%q has a reserved directory ID; use a random one", part)
		}
		sharesID := func(c InitialController) bool { return c.ID == voter.ID || c.DirectoryID == directory }
		if slices.ContainsFunc(controllers, sharesID) {
			return nil, fmt.Errorf("%q repeats the node ID or the directory ID of another controller", part)
		}
		controllers = append(controllers, InitialController{voter, directory})
	}
	if len(controllers) == 0 {
		return nil, fmt.Errorf("%q names no controller", text)
	}
	return controllers, nil
}

// parseQuorumVoter reads ID@HOST:PORT.
func parseQuorumVoter(text string) (_ QuorumVoter, ok bool) {
	id, address, hasID := strings.Cut(text, "@")
	n, err := strconv.ParseInt(id, 10, 32)
	listeners, addressErr := ParseListeners("V://" + address)
	if !hasID || err != nil || n < 0 || addressErr != nil {
		return QuorumVoter{}, false
	}
	return QuorumVoter{int32(n), listeners[0].Host, listeners[0].Port}, true
}
