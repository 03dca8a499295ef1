// Package topics describes and changes topics and their partitions: settings, elections, trimming, deletion and
// undeletion. Start reading at Describe.
//
// It follows the conventions of package admin.
package topics
