// Package production runs the how-to guides on the cluster of test/harness/production, while applications use it.
//
// `make production` runs these tests, which need root. Without the build tag interop, the package only checks that no
// guide has been forgotten.
package production
