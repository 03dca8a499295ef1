// Package schema encodes and decodes Kafka's record schemas, declared as Go structs. Start with [Append] and [Decode].
// [Versions] handles record values that begin with their version.
//
// Fields are in wire order. A `kafka` struct tag gives the options that the Go type cannot express:
//
//	since=n    the field exists from version n on; in older versions it has its default
//	until=n    the field exists up to and including version n; in newer versions it has its default
//	tag=n      the field is tagged field n, and is omitted if it equals its default
//	nullable   a nil slice is null, as opposed to empty
//	default=x  the default, if it is not the zero value
//
// A *string is a nullable string. A pointer to a struct is a nullable struct. Unknown tagged fields
// are preserved if the struct has a field of type [Tags], and skipped otherwise.
//
// Decoding allocates no more than the size of the input justifies. All functions are safe for concurrent use.
package schema
