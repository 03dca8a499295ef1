// Package clients describes what the connected clients do, disconnects clients, and removes what a principal has left
// behind.
//
// It follows the conventions of package admin.
package clients
