// Package node assembles a broker, a controller or both from the lower packages, and owns their lifecycle. It also
// formats data directories and takes over those of an Apache Kafka node.
//
// Start validates settings, ports and directories before it changes anything on disk. Each startup step registers a
// cleanup function; Stop and Kill run them in reverse order. The package handles no signals and changes no process-wide
// state unless Options.CollectGarbage is set, so several nodes can share a process.
//
// Start, Ready, Stop and Kill must not run concurrently. Node has no mutex: its components are assigned during Start,
// and the metrics and ApiVersions handlers, which can run earlier, check the atomic fields running and image first.
//
// Start reading at Run in run.go and Node.start in node.go. broker.go and controller.go assemble the two roles.
package node
