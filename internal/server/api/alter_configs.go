package api

import (
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
)

// configResource identifies a resource in an AlterConfigs or IncrementalAlterConfigs request.
type configResource struct {
	kind kmsg.ConfigResourceType
	name string
}

// configOp is one requested configuration change.
type configOp struct {
	name  string
	op    kmsg.IncrementalAlterConfigOp
	value *string
}

// configChanges returns the resources of an AlterConfigs or IncrementalAlterConfigs request, and the changes of each.
func configChanges(req kmsg.Request) (resources []configResource, ops [][]configOp, validateOnly bool) {
	switch req := req.(type) {
	case *kmsg.IncrementalAlterConfigsRequest:
		validateOnly = req.ValidateOnly
		ops = make([][]configOp, len(req.Resources))
		for i, resource := range req.Resources {
			resources = append(resources, configResource{resource.ResourceType, resource.ResourceName})
			for _, c := range resource.Configs {
				ops[i] = append(ops[i], configOp{c.Name, c.Op, c.Value})
			}
		}
	case *kmsg.AlterConfigsRequest:
		validateOnly = req.ValidateOnly
		ops = make([][]configOp, len(req.Resources))
		for i, resource := range req.Resources {
			resources = append(resources, configResource{resource.ResourceType, resource.ResourceName})
			for _, c := range resource.Configs {
				ops[i] = append(ops[i], configOp{c.Name, kmsg.IncrementalAlterConfigOpSet, c.Value})
			}
		}
	}
	return resources, ops, validateOnly
}

// withResources returns a copy of an AlterConfigs or IncrementalAlterConfigs request that has only the resources at
// the given indexes.
func withResources(req kmsg.Request, indexes []int) kmsg.Request {
	if incremental, ok := req.(*kmsg.IncrementalAlterConfigsRequest); ok {
		rest := *incremental
		rest.Resources = elementsAt(rest.Resources, indexes)
		return &rest
	}
	rest := *req.(*kmsg.AlterConfigsRequest)
	rest.Resources = elementsAt(rest.Resources, indexes)
	return &rest
}

func elementsAt[T any](list []T, indexes []int) (selected []T) {
	for _, i := range indexes {
		selected = append(selected, list[i])
	}
	return selected
}

// alterConfigsResponse returns the response to an AlterConfigs or IncrementalAlterConfigs request.
func alterConfigsResponse(req kmsg.Request, results []alteredConfig, throttleMs int32) kmsg.Response {
	if req.Key() == kmsg.IncrementalAlterConfigs.Int16() {
		return &kmsg.IncrementalAlterConfigsResponse{Version: req.GetVersion(), ThrottleMillis: throttleMs, Resources: results}
	}
	resp := &kmsg.AlterConfigsResponse{Version: req.GetVersion(), ThrottleMillis: throttleMs}
	for _, result := range results {
		resp.Resources = append(resp.Resources, kmsg.AlterConfigsResponseResource(result))
	}
	return resp
}

// alteredConfigs is the inverse of alterConfigsResponse.
func alteredConfigs(resp kmsg.Response) (results []alteredConfig, throttleMs int32) {
	if incremental, ok := resp.(*kmsg.IncrementalAlterConfigsResponse); ok {
		return incremental.Resources, incremental.ThrottleMillis
	}
	replacing := resp.(*kmsg.AlterConfigsResponse)
	for _, result := range replacing.Resources {
		results = append(results, alteredConfig(result))
	}
	return results, replacing.ThrottleMillis
}

// localResults holds the broker's result for each resource of a configuration request: a validation error, errAltered
// if the broker applied the change itself, or nil if the resource must be forwarded.
type localResults []error

// alterConfigs serves AlterConfigs and IncrementalAlterConfigs (KIP-339). It validates broker settings and applies
// logger changes locally, and forwards the remaining resources to the controller.
func (a *brokerAPI) alterConfigs(r *network.Request) network.Response {
	resources, ops, validateOnly := configChanges(r.Msg)
	found := a.preprocess(r, resources, ops, validateOnly)
	var remaining []int
	for i, result := range found {
		if result == nil {
			remaining = append(remaining, i)
		}
	}
	if len(remaining) == len(resources) {
		return a.forward(r)
	}
	var forwarded []alteredConfig
	var throttleMs int32
	if len(remaining) > 0 {
		resp, err := a.forwardRest(r, withResources(r.Msg, remaining))
		if err != nil {
			return notForwarded(r, err)
		}
		forwarded, throttleMs = alteredConfigs(resp)
	}
	return network.Reply(alterConfigsResponse(r.Msg, found.merge(resources, forwarded), throttleMs))
}

// merge combines the local results with the controller's, in request order.
func (s localResults) merge(resources []configResource, forwarded []alteredConfig) []alteredConfig {
	byResource := make(map[configResource]alteredConfig, len(forwarded))
	for _, response := range forwarded {
		byResource[configResource{response.ResourceType, response.ResourceName}] = response
	}
	results := make([]alteredConfig, len(resources))
	for i, resource := range resources {
		response := &results[i]
		var known bool
		if *response, known = byResource[resource]; s[i] != nil || !known {
			response.ErrorCode, response.ErrorMessage = codeAndMessage(s[i])
		}
		response.ResourceType, response.ResourceName = resource.kind, resource.name
	}
	return results
}

func codeAndMessage(err error) (int16, *string) {
	if errors.Is(err, errAltered) {
		return 0, nil
	}
	if err == nil {
		err = kerr.UnknownServerError // missing from the controller's response
	}
	message := err.Error()
	var plain *kerr.Error
	if errors.As(err, &plain) && message == plain.Error() {
		message = plain.Description
	}
	return protocolError(err).Code, &message
}

// forwardRest forwards a part of the request r to the controller, and returns the controller's response.
func (a *brokerAPI) forwardRest(r *network.Request, rest kmsg.Request) (kmsg.Response, error) {
	frame := wire.AppendRequestHeader(nil, r.Key, r.Version, r.CorrelationID, &r.ClientID, rest.IsFlexible())
	frame, err := wire.AppendRequestBody(frame, rest)
	if err != nil {
		return nil, err
	}
	response, err := a.forwardFrame(r, frame)
	if err != nil {
		return nil, err
	}
	return decodeForwarded(r.Msg, response)
}

// preprocess validates the resources as far as possible without the controller.
func (a *brokerAPI) preprocess(
	r *network.Request, resources []configResource, ops [][]configOp, validateOnly bool,
) localResults {
	named := map[configResource]int{}
	for _, resource := range resources {
		named[resource]++
	}
	found := make(localResults, len(resources))
	for i, resource := range resources {
		if named[resource] > 1 {
			found[i] = describe(kerr.InvalidRequest, "each resource may be named once")
		} else {
			found[i] = a.preprocessResource(r, resource, ops[i], validateOnly)
		}
	}
	return found
}

func (a *brokerAPI) preprocessResource(
	r *network.Request, resource configResource, ops []configOp, validateOnly bool,
) error {
	if err := checkOps(ops); err != nil {
		return err
	}
	switch resource.kind {
	case kmsg.ConfigResourceTypeTopic, kmsg.ConfigResourceTypeClientMetrics, kmsg.ConfigResourceTypeGroupConfig:
		return nil
	case kmsg.ConfigResourceTypeBroker:
		if !authorizeCluster(r, security.AlterConfigs) {
			return kerr.ClusterAuthorizationFailed
		}
		if resource.name != "" {
			if err := a.namesThisBroker(resource.name); err != nil {
				return err
			}
		}
		view := configView{a.image(), a.Config, nodeLoggers{id: a.ID}}
		return view.checkBrokerChange(resource.name, ops, r.Key, a.CheckSecurity)
	case kmsg.ConfigResourceTypeBrokerLogger:
		if !authorizeCluster(r, security.AlterConfigs) {
			return kerr.ClusterAuthorizationFailed
		}
		if r.Key == int16(kmsg.AlterConfigs) {
			break
		}
		err := nodeLoggers{a.ID, a.LogLevel}.alter(resource.name, ops, validateOnly)
		// Other changes are recorded from the controller's response, but this one is not forwarded.
		if errors.Is(err, errAltered) && !validateOnly {
			for _, op := range ops {
				recordConfigChange(r, resource, nil, op)
			}
		}
		return err
	}
	return describe(kerr.InvalidRequest, "Unknown resource type %d", int8(resource.kind))
}

// checkOps rejects duplicate setting names, and null values except for DELETE.
func checkOps(ops []configOp) error {
	named := map[string]bool{}
	for _, op := range ops {
		if named[op.name] {
			return describe(kerr.InvalidRequest, "%s is given twice", op.name)
		}
		named[op.name] = true
		if op.value == nil && op.op != kmsg.IncrementalAlterConfigOpDelete {
			return describe(kerr.InvalidRequest, "Null value not supported for : %s; use DELETE to restore the default",
				op.name)
		}
	}
	return nil
}

func (a *brokerAPI) namesThisBroker(name string) error {
	id, err := strconv.ParseInt(name, 10, 32)
	if err != nil {
		return describe(kerr.InvalidRequest, "broker id must be a number, not %q", name)
	}
	if int32(id) != a.ID {
		return describe(kerr.InvalidRequest,
			"broker %d cannot change the configuration of broker %d; send the request to that broker", a.ID, id)
	}
	return nil
}

// SecurityCheck returns an error if the node's listeners cannot be loaded with proposed settings, in which the named TLS
// and SASL settings differ from the stored ones.
type SecurityCheck func(proposed config.Layers, changed []string) error

// checkBrokerChange validates a change to the dynamic settings of one broker, or of all if broker is "". key is the
// API: AlterConfigs replaces all stored values. The node that receives the request from the client validates it,
// because a forwarding Kafka broker supports other settings than Stele.
func (v configView) checkBrokerChange(broker string, ops []configOp, key int16, check SecurityCheck) error {
	stored := v.image.Config(metadata.ConfigResource{Type: metadata.ResourceBroker, Name: broker})
	after := map[string]string{}
	if key == int16(kmsg.IncrementalAlterConfigs) {
		maps.Copy(after, stored)
	}
	for _, op := range ops {
		_, isStored := stored[op.name]
		_, isKnown := config.LookupBroker(op.name)
		if op.op == kmsg.IncrementalAlterConfigOpDelete && (isStored || !isKnown) {
			// Kafka may have stored a setting that Stele would not accept. A script that deletes it must also succeed
			// when it runs again.
			delete(after, op.name)
			continue
		}
		def, err := dynamicSetting(op.name, broker == "")
		if err != nil {
			return err
		}
		switch op.op {
		case kmsg.IncrementalAlterConfigOpDelete:
		case kmsg.IncrementalAlterConfigOpSet:
			after[op.name] = *op.value
		case kmsg.IncrementalAlterConfigOpAppend, kmsg.IncrementalAlterConfigOpSubtract:
			if def.Type != config.List {
				return describe(kerr.InvalidConfig, "Can't %v to key %s because its type is not LIST.", op.op, op.name)
			}
			base, ok := stored[op.name]
			if !ok && def.Default != nil {
				base = *def.Default
			}
			list := controller.EditList(config.SplitList(base), config.SplitList(*op.value), op.op)
			after[op.name] = strings.Join(list, ",")
		default:
			return describe(kerr.InvalidRequest, "operation %d is not known", op.op)
		}
		if value, set := after[op.name]; set {
			if err := def.Validate(value); err != nil {
				return describe(kerr.InvalidRequest, "%v", err) // Kafka's code for broker settings
			}
			if err := def.CheckChange(value); err != nil {
				return describe(kerr.InvalidConfig, "%v", err)
			}
			if err := v.checkCordoned(broker, op.name, value, stored[op.name]); err != nil {
				return err
			}
		}
	}
	proposed := lifecycle.Layers(v.image, v.static, v.loggers.id)
	proposed.Broker = after
	if broker == "" {
		proposed.Broker, proposed.Cluster = nil, after
	}
	if err := proposed.CheckDynamicRules(); err != nil {
		return describe(kerr.InvalidRequest, "%v", err)
	}
	var changed []string
	for name, value := range after {
		if d, _ := config.LookupBroker(name); d != nil && d.IsListenerSecurity() && d.Support.Level == config.Effective {
			if old, ok := stored[name]; !ok || old != value {
				changed = append(changed, name)
			}
		}
	}
	// A controller cannot check the files of another node, which keeps its previous settings if they are unusable.
	if len(changed) > 0 && broker == strconv.Itoa(int(v.loggers.id)) {
		if err := check(proposed, changed); err != nil {
			return describe(kerr.InvalidRequest, "%v", err)
		}
	}
	return nil
}

// checkCordoned rejects a cordoned.log.dirs entry that is not in log.dirs, which would silently have no effect.
func (v configView) checkCordoned(broker, name, value, storedValue string) error {
	if name != "cordoned.log.dirs" {
		return nil
	}
	for _, dir := range config.SplitList(value) {
		if slices.Contains(config.SplitList(storedValue), dir) {
			// Entries can be removed through a controller, for example while the broker is down.
			continue
		}
		if broker != strconv.Itoa(int(v.loggers.id)) {
			return describe(kerr.InvalidConfig, "a controller cannot check that %s is a log directory of broker %s; "+
				"send the change of cordoned.log.dirs to that broker", dir, broker)
		}
		if dir != "*" && !slices.ContainsFunc(v.static.LogDirs(), func(path string) bool {
			return SameDirectory(dir, path)
		}) {
			return describe(kerr.InvalidRequest, "cordoned.log.dirs contains %s, which is not in log.dirs: %s", dir,
				strings.Join(v.static.LogDirs(), ", "))
		}
	}
	return nil
}

// dynamicSetting returns a broker setting's definition, or an error if it cannot be changed dynamically at this scope.
func dynamicSetting(name string, clusterWide bool) (*config.Def, error) {
	def, known := config.LookupBroker(name)
	switch {
	case !known:
		return nil, describe(kerr.InvalidConfig, "Unknown broker config name: %s", name)
	case def.Scope == config.ReadOnly:
		return nil, describe(kerr.InvalidRequest,
			"Cannot update these configs dynamically: %s is read-only and needs a restart of the broker; change it in the "+
				"broker's properties file", name)
	case def.Scope == config.PerBroker && clusterWide:
		return nil, describe(kerr.InvalidRequest,
			"Cannot update these configs at default cluster level, broker id must be specified: %s", name)
	case def.DynamicOnlyPerListener():
		return nil, describe(kerr.InvalidRequest, "Cannot update %s: %s", name, config.NeedsListenerPrefix)
	}
	return def, nil
}
