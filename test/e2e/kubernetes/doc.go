// Package kubernetes tests the Helm chart on a real Kubernetes node. `make kubernetes` runs it.
//
// The test binary itself runs on the node, which node/run.sh starts, so its clients resolve and reach pods as an application
// in Kubernetes does. Each test has a namespace of its own.
package kubernetes
