// Package mirror creates and describes mirror links, and moves applications between two clusters: Promote,
// ForcePromotion, SwitchOver and Follow. See docs/design/mirroring.md.
//
// It follows the conventions of package admin.
package mirror
