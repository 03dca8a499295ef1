// Package docs tests the documentation: it runs the commands of the README, the tutorial and the runbooks, and checks
// all links.
package docs
