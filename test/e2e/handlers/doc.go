// Package handlers tests the handler API of package consumer with group members that are real processes.
package handlers
