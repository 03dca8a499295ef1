// Command golang starts the compatible image with the Kafka module of Testcontainers for Go.
package main

import (
	"context"
	"log"
	"os"
	"os/exec"

	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/modules/kafka"
)

func main() {
	// Without a cluster ID, the module formats the directory with a random one.
	for _, options := range [][]testcontainers.ContainerCustomizer{nil, {kafka.WithClusterID("test-cluster")}} {
		if err := roundTrip(context.Background(), options); err != nil {
			log.Fatal(err)
		}
	}
}

func roundTrip(ctx context.Context, options []testcontainers.ContainerCustomizer) error {
	container, err := kafka.Run(ctx, os.Getenv("IMAGE"), options...)
	if err != nil {
		return err
	}
	brokers, err := container.Brokers(ctx)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "./round-trip.sh", brokers[0])
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		return err
	}
	return container.Terminate(ctx, testcontainers.StopTimeout(0))
}
