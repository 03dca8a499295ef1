// Package records tests `stele find` and `stele redrive` against running nodes, with failures of both.
package records
