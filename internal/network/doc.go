// Package network implements listeners, connections, memory budgets and request dispatch.
package network
