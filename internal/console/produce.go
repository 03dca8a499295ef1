package console

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/payload"
)

func producePage(r *request) error {
	t, err := r.topic("produce")
	if err != nil {
		return err
	}
	view := struct {
		Topic       topicHeader
		Form        url.Values
		Produced    string // the URL of the previous record
		HasRegistry bool
	}{Topic: t, Form: r.PostForm, HasRegistry: r.registry() != nil}
	offset, badOffset := strconv.ParseInt(r.param("offset"), 10, 64)
	if p, err := t.partition(r.param("partition")); err == nil && badOffset == nil {
		view.Produced = recordURL(t.Name, p.Partition, offset)
	}
	return r.render("produce", t.Name, view)
}

// postedRecord returns the record of the produce form. Its partition is -1 unless the user chose one.
func (r *request) postedRecord(t topicHeader) (rec *kgo.Record, err error) {
	// Browsers submit line breaks as CRLF.
	text := func(name string) string { return strings.ReplaceAll(r.PostForm.Get(name), "\r\n", "\n") }
	data := func(name string) ([]byte, error) {
		if r.field(name+"-format") == "schema" {
			return r.encodeWithSchema(t.Name, payload.Part(name), text(name))
		}
		if r.field(name+"-format") != "hex" {
			return []byte(text(name)), nil
		}
		decoded, err := hex.DecodeString(strings.Join(strings.Fields(text(name)), ""))
		if err != nil {
			return nil, invalid("the %s is not hexadecimal: %v", name, err)
		}
		return decoded, nil
	}
	rec = &kgo.Record{Topic: t.Name, Partition: -1}
	if text("key") != "" {
		rec.Key, err = data("key")
		if err != nil {
			return nil, err
		}
	}
	if r.field("value-format") != "null" {
		rec.Value, err = data("value")
		if err != nil {
			return nil, err
		}
	}
	if r.field("value-format") == "json" && !json.Valid(rec.Value) {
		return nil, invalid("the value is not valid JSON")
	}
	for line := range strings.SplitSeq(text("headers"), "\n") {
		if key, value, ok := strings.Cut(line, "="); ok {
			rec.Headers = append(rec.Headers, kgo.RecordHeader{Key: key, Value: []byte(value)})
		} else if strings.TrimSpace(line) != "" {
			return nil, invalid("write each header as NAME=VALUE")
		}
	}
	if r.field("partition") != "" {
		p, err := t.partition(r.field("partition"))
		if err != nil {
			return nil, invalid("%v", err)
		}
		rec.Partition = p.Partition
	}
	return rec, nil
}

// encodeWithSchema encodes JSON with the newest schema that is registered for the keys or values of a topic.
func (r *request) encodeWithSchema(topic string, part payload.Part, text string) ([]byte, error) {
	registry := r.registry()
	if registry == nil {
		return nil, invalid("this node has no schema registry; set schema.registry.listen or console.schema.registry.url")
	}
	schema, err := registry.BySubject(r.ctx, payload.Subject(topic, part), payload.Latest, r.field(string(part)+"-message"))
	if err != nil {
		return nil, invalid("the %s was not encoded: %.1000v", part, err)
	}
	data, err := schema.Encode(r.ctx, []byte(text))
	if err != nil {
		return nil, invalid("the %s was %.1000v", part, err)
	}
	return data, nil
}

func produce(r *request) error {
	t, err := r.topic("produce")
	if err != nil {
		return err
	}
	rec, err := r.postedRecord(t)
	if err != nil {
		return r.again(producePage, err)
	}
	partitioner := kgo.StickyKeyPartitioner(nil) // as Java's producer
	if rec.Partition >= 0 {
		partitioner = kgo.ManualPartitioner()
	}
	// An idempotent producer cannot give up a request. Without retries, the record is still written at most once.
	producer, err := r.h.newClient(r.cluster, r.session, kgo.RecordPartitioner(partitioner), kgo.ProducerLinger(0),
		kgo.DisableIdempotentWrite(), kgo.RecordRetries(0), kgo.ProduceRequestTimeout(admin.QueryTimeout),
		kgo.ProducerBatchMaxBytes(2*maxFormBytes))
	if err != nil {
		return err
	}
	defer producer.Close()
	ctx, cancel := r.limited()
	defer cancel()
	if err := producer.ProduceSync(ctx, rec).FirstErr(); err != nil {
		return r.again(producePage, admin.WrapError("produce to "+t.Name, err))
	}
	// The user may lack READ, so the form shows the result, with a link to the record.
	return r.redirect(fmt.Sprintf("%s/produce?done=produced&partition=%d&offset=%d", topicURL(t.Name), rec.Partition,
		rec.Offset))
}
