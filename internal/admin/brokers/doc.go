// Package brokers describes and changes the nodes of a cluster: brokers, voters, log directories, features and the
// balancer. Start reading at DescribeCluster, and at Resizer for the addition or removal of a node.
//
// It follows the conventions of package admin.
package brokers
