// Package sharepartition serves ShareFetch and ShareAcknowledge on a partition leader (KIP-932). It keeps the share
// sessions, drives a share.Partition for each group and partition, and stores their changes at the share coordinators.
// Start with [Manager.Fetch], then partition.go.
//
// A change is applied in memory at once, and a response that reports it waits for the commit. This holds for
// acquisitions as well as acknowledgements, so a leader that has been replaced delivers nothing. Each share partition
// has at most one write in flight, which carries all changes since the previous one.
//
// Lock order: partition.acquiring or group.releasing, Manager.mu, partition.mu. Only partition.acquiring is held
// during IO.
package sharepartition
