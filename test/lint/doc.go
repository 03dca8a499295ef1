// Package lint tests the repository's own rules: import order, purity of the state machines, and source conventions.
package lint
