// Package server implements the Kafka API handlers.
package server
