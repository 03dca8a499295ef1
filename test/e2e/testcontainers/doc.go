// Package testcontainers starts the compatible image with the Kafka modules of Testcontainers for Java, Go, Python and
// Node, over Podman's API. The tests have the build tag packaging, because they need root; `make packaging` runs them.
package testcontainers
