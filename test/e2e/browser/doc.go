// Package browser tests the web console in headless Chromium, against a secured three-node cluster of real processes.
// Run it with `make browser`. With SCREENSHOTS=DIR it also saves every page in both themes.
package browser
