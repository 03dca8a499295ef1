// Package node assembles a broker, a controller or both from the lower packages, and owns their lifecycle. Package
// datadir prepares its data directories.
//
// Start validates settings, ports and directories before it changes anything on disk. Each startup step registers a
// cleanup function; Stop and Kill run them in reverse order. The package handles no signals and changes no process-wide
// state unless Options.CollectGarbage is set, so several nodes can share a process.
//
// Start, Ready, Stop and Kill must not run concurrently. Node has no mutex: its components are assigned during Start,
// and the metrics and ApiVersions handlers, which can run earlier, check the atomic fields running and image first.
//
// A Node has four parts, which have the state in shared.go in common:
//
//   - securityPart (security.go, authorizer.go): TLS, SASL and ACLs.
//   - controllerPart (controller.go): the controller role.
//   - brokerPart (broker*.go): the broker role.
//   - httpPart (http*.go): metrics, health checks and the web console.
//
// Start reading at Run in run.go and Node.start in node.go.
package node
