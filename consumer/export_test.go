package consumer

// Shared returns the address of the node that the examples use.
var Shared = shared
