// Package datadir prepares the data directories of a node, and works on those of a stopped one.
//
// A starting node goes through these steps. The first two change no data, so that a node with wrong settings, or one
// whose port is in use, leaves its directories as they were.
//
//  1. Inspect reads each meta.properties and plans what to format (plan.go, format.go).
//  2. Directories.CheckTakeover checks directories that Apache Kafka used last (takeover.go, rejoin.go).
//  3. Directories.TakeOver converts them.
//  4. Directories.Open locks the log directories, and Directories.FormatNew formats the new ones.
//  5. Directories.FormQuorum completes the format of a controller that has to wait for the other voters
//     (form_quorum.go, initial_voters.go).
//
// The command line uses Describe, Format and BackupMetadata, and OpenStopped for quorum recovery
// (quorum_recovery.go). quorum_generation.go has the files that a broker keeps for the sake of a quorum recovery.
package datadir
