package extension

// This file has the messages of the schema registry. docs/design/schema-registry.md describes the design.

// RegistryRequest is a request of the registry's HTTP API that travels over a Kafka connection. Stele's commands and the console
// thereby need neither the registry's address nor a second login.
type RegistryRequest struct {
	// Method is empty in a request that only asks for the RegistryAddress.
	Method string `json:"method,omitempty"`
	// Target is the escaped path and the query, such as /subjects/orders-value/versions?deleted=true.
	Target string `json:"target,omitempty"`
	Body   []byte `json:"body,omitempty"`
}

// RegistryResponse is the response to a RegistryRequest.
type RegistryResponse struct {
	RegistryAddress
	// Status is the HTTP status, or 0 if the broker serves no registry or the request has no method.
	Status int    `json:"status,omitempty"`
	Body   []byte `json:"body,omitempty"`
}

// RegistryAddress says where a broker serves the registry to applications.
type RegistryAddress struct {
	// Port is 0 if the broker does not listen.
	Port int  `json:"port,omitempty"`
	TLS  bool `json:"tls,omitempty"`
}

// SchemaRecord is a record of the topic _schemas. The Value of a tombstone is nil.
type SchemaRecord struct {
	Key   []byte `json:"key"`
	Value []byte `json:"value"`
}

// SchemaLogPosition is an offset of the topic _schemas. The zero value is the start of any log.
type SchemaLogPosition struct {
	// TopicID differs between the topic and a copy of it, such as one that was restored alone.
	TopicID string `json:"topicId,omitempty"`
	// Leadership identifies a period in which the log has only grown. An offset of another period may stand for other records.
	Leadership string `json:"leadership,omitempty"`
	Offset     int64  `json:"offset"`
}

// SchemaLogPage has consecutive committed records of the topic _schemas.
type SchemaLogPage struct {
	// Records start at the requested position. If Next has another Leadership than that position, they start the log.
	Records []SchemaRecord    `json:"records,omitempty"`
	Next    SchemaLogPosition `json:"next"`
	// More is set if the log has committed records at Next.
	More bool `json:"more,omitempty"`
}

// SchemaLogAppend adds records to the topic _schemas, as one batch, if its log still ends at a position.
type SchemaLogAppend struct {
	At      SchemaLogPosition `json:"at"`
	Records []SchemaRecord    `json:"records"`
}
