// Package transactions describes transactions and producers, and aborts transactions that hang (KIP-664).
//
// It follows the conventions of package admin.
package transactions
