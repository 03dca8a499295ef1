// Package settings tests the configuration table against running nodes in virtual time.
//
// Every setting that the table marks as effective needs a probe that observes different behaviour with and without
// it, for each way in which it can be set. Every other setting must cause a warning or be rejected. Every numeric
// setting and request field is also exercised at its minimum and maximum.
package settings
