// Package docs tests the documentation: it runs the commands of the README and the tutorial, and checks all links.
package docs
