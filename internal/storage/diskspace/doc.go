// Package diskspace tracks the free space of a log directory, forecasts when it fills, and admits or throttles writes.
//
// Start with [Monitor.Admit]. Admitted writes never take the reserve. A Monitor is safe for concurrent use; its mutex
// is a leaf lock.
package diskspace
