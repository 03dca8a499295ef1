// Package history reads what has happened in a cluster: its events, incidents and symptoms. An EventReader is not safe
// for concurrent use.
//
// It follows the conventions of package admin.
package history
