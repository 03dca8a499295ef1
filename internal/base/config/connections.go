package config

import (
	"net/netip"
	"strconv"
	"strings"
)

// ConnectionLimits bound the number of open connections, where 0 admits none, and the rate of new ones.
type ConnectionLimits struct {
	Total      int            // max.connections
	PerIP      int            // max.connections.per.ip
	ByIP       map[string]int // max.connections.per.ip.overrides, by canonical IP address
	ByListener map[string]int // listener.name.NAME.max.connections, by upper-case listener name (KIP-402)

	Rate           int            // max.connection.creation.rate; math.MaxInt32 or more for no limit
	RateByListener map[string]int // the same setting with a listener prefix (KIP-612)
}

// ConnectionLimits returns the effective connection limits.
func (l Layers) ConnectionLimits() ConnectionLimits {
	values := l.EffectiveBroker()
	limits := ConnectionLimits{
		Total: values.Int(MaxConnections), PerIP: values.Int(MaxConnectionsPerIP), ByListener: map[string]int{},
		Rate: values.Int(MaxConnectionCreationRate), RateByListener: map[string]int{},
	}
	limits.ByIP, _ = parseAddressLimits(values.String(MaxConnectionsPerIPOverrides))
	listeners, _ := ParseListeners(values.String(Listeners))
	for _, listener := range listeners {
		for setting, into := range map[string]map[string]int{
			"max.connections": limits.ByListener, "max.connection.creation.rate": limits.RateByListener,
		} {
			text, _ := l.lookup(listenerPrefix + strings.ToLower(listener.Name) + "." + setting)
			if n, err := strconv.Atoi(strings.TrimSpace(text)); err == nil && n >= 0 {
				into[listener.Name] = n
			}
		}
	}
	return limits
}

// addressLimits rejects host names, because the addresses of a name can change while the limit is in force.
var addressLimits = Check{"a list of IP address:count", func(v any) bool {
	_, ok := parseAddressLimits(v.(string))
	return ok
}}

func parseAddressLimits(text string) (map[string]int, bool) {
	limits := map[string]int{}
	for _, part := range SplitList(text) {
		if part == "" { // Kafka allows a trailing comma here
			continue
		}
		host, count, hasColon := strings.CutLast(part, ":")
		if !hasColon {
			return nil, false
		}
		addr, err := netip.ParseAddr(strings.Trim(host, "[] "))
		if err != nil {
			return nil, false
		}
		limit, err := strconv.ParseInt(strings.TrimSpace(count), 10, 32)
		if err != nil || limit < 0 {
			return nil, false
		}
		limits[addr.Unmap().String()] = int(limit)
	}
	return limits, true
}

// CheckDynamicRules returns a *CrossError if the effective values of dynamic broker settings contradict each other.
func (l Layers) CheckDynamicRules() error {
	values := l.EffectiveBroker()
	if limits := l.ConnectionLimits(); limits.PerIP == 0 && len(limits.ByIP) == 0 {
		return &CrossError{
			"max.connections.per.ip", "0", "no client could connect; set max.connections.per.ip.overrides",
		}
	}
	// Below this size, the request that would raise the limit again might not be accepted.
	const smallestUsableRequest = 64 << 10
	maxRequest := SocketRequestMaxBytes
	if size := values.Int(maxRequest); size < min(smallestUsableRequest, l.Static.Int(maxRequest)) {
		return &CrossError{maxRequest.Name(), values.String(maxRequest), "clients could not work; give at least 65536"}
	}
	minLag, maxLag := LogCleanerMinCompactionLagMs, LogCleanerMaxCompactionLagMs
	if values.Long(minLag) > values.Long(maxLag) {
		return &CrossError{minLag.Name(), values.String(minLag), "must not be above " + maxLag.Name()}
	}
	return nil
}
