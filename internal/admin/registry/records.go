package registry

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/protocol/record"
)

// CheckRecords returns a *record.InvalidRecordError unless the parts of each record are null, or name a schema of the topic's subject
// for that part. Each of parts is "key" or "value". The data itself is not decoded. Any other error means that the log is unavailable,
// or is that of scheduler. waited is the time that it took to read the log.
func (r *Registry) CheckRecords(
	ctx context.Context, topic string, parts []string, batch record.Batch, scheduler record.Scheduler,
) (waited time.Duration, err error) {
	if known := r.recent(); known != nil {
		err := batch.CheckRecords(record.InternalLimits, scheduler, known.recordCheck(topic, parts))
		if err == nil || errors.Is(err, record.ErrAbandoned) {
			return 0, err
		}
	}
	began := time.Now()
	s, readErr := r.current(ctx)
	waited = time.Since(began)
	if s == nil {
		return waited, readErr
	}
	err = batch.CheckRecords(record.InternalLimits, scheduler, s.recordCheck(topic, parts))
	// The schema may have been registered since this broker has last read the log.
	if err != nil && readErr != nil {
		return waited, readErr
	}
	return waited, err
}

// recordCheck returns the function that checks the records of one batch.
func (s *state) recordCheck(topic string, parts []string) func(int32, *record.Record) error {
	accepted := make([]payload.SchemaName, len(parts)) // most batches have one schema for each part
	return func(index int32, r *record.Record) error {
		for i, name := range parts {
			part, data := payload.Part(name), r.Value
			if part == payload.Key {
				data = r.Key
			}
			named := payload.NameOfSchema(data, part.SchemaHeader(r.Headers))
			if data == nil || (named == accepted[i] && !named.IsZero()) {
				continue
			}
			subject := payload.Subject(topic, part)
			isNamed := func(v *version) bool {
				return named == payload.SchemaName{ID: v.ID} || named == payload.SchemaName{GUID: v.guid}
			}
			if !named.IsZero() && slices.ContainsFunc(s.subjects[subject], isNamed) {
				accepted[i] = named
				continue
			}
			reason := fmt.Sprintf("the %s has no schema ID; use a serializer of the schema registry", part)
			if !named.IsZero() {
				reason = fmt.Sprintf("the %s has the schema %s, which is no version of the subject %s", part, named, subject)
			}
			reason += " (schema.id.validation)"
			return &record.InvalidRecordError{Index: index, Reason: reason, Records: []record.RecordError{{Index: index, Message: reason}}}
		}
		return nil
	}
}
