package registry

import (
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/protocol/record"
)

// CheckRecords returns a *record.InvalidRecordError unless the parts of each record are null, or name a schema of the topic's subject
// for that part. Each of parts is "key" or "value". The data itself is not decoded. Any other error means that the log is unavailable.
func (r *Registry) CheckRecords(ctx context.Context, topic string, parts []string, batch record.Batch) error {
	if known := r.recent(); known != nil && known.checkRecords(topic, parts, batch) == nil {
		return nil
	}
	s, readErr := r.current(ctx)
	if s == nil {
		return readErr
	}
	err := s.checkRecords(topic, parts, batch)
	// The schema may have been registered since this broker has last read the log.
	if err != nil && readErr != nil {
		return readErr
	}
	return err
}

func (s *state) checkRecords(topic string, parts []string, batch record.Batch) error {
	for _, name := range parts {
		part := payload.Part(name)
		subject := payload.Subject(topic, part)
		var accepted payload.SchemaName // most batches have one schema
		index := int32(-1)
		for r, err := range batch.Records(record.InternalLimits) {
			if err != nil {
				return err
			}
			index++
			data := r.Value
			if part == payload.Key {
				data = r.Key
			}
			named := payload.NameOfSchema(data, part.SchemaHeader(r.Headers))
			if data == nil || (named == accepted && !named.IsZero()) {
				continue
			}
			isNamed := func(v *version) bool {
				return named == payload.SchemaName{ID: v.ID} || named == payload.SchemaName{GUID: v.guid}
			}
			if !named.IsZero() && slices.ContainsFunc(s.subjects[subject], isNamed) {
				accepted = named
				continue
			}
			reason := fmt.Sprintf("the %s has no schema ID; use a serializer of the schema registry", part)
			if !named.IsZero() {
				reason = fmt.Sprintf("the %s has the schema %s, which is no version of the subject %s", part, named, subject)
			}
			reason += " (schema.id.validation)"
			return &record.InvalidRecordError{Index: index, Reason: reason, Records: []record.RecordError{{Index: index, Message: reason}}}
		}
	}
	return nil
}
