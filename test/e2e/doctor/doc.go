// Package doctor tests `stele doctor` against real processes: each condition is staged, named and repaired.
package doctor
