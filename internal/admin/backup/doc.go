// Package backup describes the backup and tiered storage, and takes restore points. Package restore restores from them.
//
// It follows the conventions of package admin.
package backup
