// Package groups describes classic, consumer, share and streams groups, measures their lag, and changes their offsets.
// Start reading at Describe and ResetOffsets.
//
// It follows the conventions of package admin.
package groups
