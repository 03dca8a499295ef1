package payload

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
	"pgregory.net/rapid"
)

// The headers of the schemas of threeFormats.
const (
	avroHeader       = "\x00\x00\x00\x00\x01"
	protobufHeader   = "\x00\x00\x00\x00\x02\x00"
	jsonSchemaHeader = "\x00\x00\x00\x00\x03"
)

func threeFormats(t *testing.T) *Decoder {
	return &Decoder{Registry: registryWith(t,
		sr.Schema{Schema: `["null",{"type":"record","name":"R","fields":[{"name":"n","type":"long"}]}]`},
		sr.Schema{Type: sr.TypeProtobuf, Schema: `syntax = "proto3"; message M { int32 n = 1; }`},
		sr.Schema{Type: sr.TypeJSON, Schema: `{"properties":{"n":{"type":"number"}}}`})}
}

func TestAnyRecordSurvivesItsJSONForm(t *testing.T) {
	starts := rapid.SampledFrom([]string{
		"", "null", avroHeader + "\x00", avroHeader + "\x02", avroHeader + "\x02\x82\x00", protobufHeader,
		protobufHeader + "\x10\x01\x08\x01", jsonSchemaHeader, jsonSchemaHeader + `{ "n": 1.50, "n": "<\ud800" }`,
	})
	anyBytes := rapid.Map(rapid.SliceOf(rapid.Byte()), func(data []byte) string { return string(data) })
	ends := rapid.OneOf(rapid.Just(""), rapid.String(), anyBytes)
	data := rapid.OneOf(rapid.Just[[]byte](nil), rapid.Custom(func(t *rapid.T) []byte {
		return []byte(starts.Draw(t, "start") + ends.Draw(t, "end"))
	}))
	local := loadFiles(t, "a.proto", `syntax = "proto3"; message M { int32 n = 1; }`)
	for _, decoder := range []*Decoder{{}, threeFormats(t), {Schemas: map[Part]*Schema{Key: local, Value: local}}} {
		rapid.Check(t, func(t *rapid.T) {
			want := &kgo.Record{
				Key: data.Draw(t, "key"), Value: data.Draw(t, "value"), Partition: rapid.Int32Min(0).Draw(t, "partition"),
				Timestamp: time.UnixMilli(rapid.Int64Range(-1, maxTimestamp).Draw(t, "timestamp")),
			}
			for _, name := range rapid.SliceOf(ends).Draw(t, "header names") {
				want.Headers = append(want.Headers, kgo.RecordHeader{Key: name, Value: data.Draw(t, "header")})
			}
			var line strings.Builder
			must(t, decoder.WriteRecord(t.Context(), &line, want))
			firstLine, _, _ := strings.Cut(line.String(), "\n")
			for _, reader := range []*Decoder{decoder, {}} {
				if got, err := reader.ParseRecord(t.Context(), []byte(firstLine)); !reflect.DeepEqual(got, want) {
					t.Fatalf("%s\nbecame %#v, %v\nwant %#v", firstLine, got, err, want)
				}
			}
		})
	}
}

func TestAnEditIsWrittenOrRejected(t *testing.T) {
	same := threeFormats(t)
	other := &Decoder{Registry: registryWith(t, sr.Schema{Schema: `"string"`})}
	protobuf, err := same.Registry.ByID(t.Context(), 2, "")
	must(t, err)
	converting := &Decoder{Schemas: map[Part]*Schema{Value: protobuf}}
	const avro = avroHeader + "\x02\x02"
	for name, c := range map[string]struct {
		reader                      *Decoder
		data, old, new, want, words string
	}{
		"Avro":           {same, avro, `"n":1`, `"n":2`, avroHeader + "\x02\x04", ""},
		"Protobuf":       {same, protobufHeader + "\x08\x01", `"n":1`, `"n":2`, protobufHeader + "\x08\x02", ""},
		"JSON":           {same, jsonSchemaHeader + `{"n": 1}`, `"n":1`, `"n":2`, jsonSchemaHeader + `{"n":2}`, ""},
		"respelled":      {same, jsonSchemaHeader + `{"n":1.50,"a":1}`, `"n":1.50,"a":1`, `"a":1,"n":1.5`, jsonSchemaHeader + `{"n":1.50,"a":1}`, ""},
		"tombstone":      {same, avro, `{"n":1}`, `null`, "", ""},
		"converted":      {converting, avro, "", "", protobufHeader + "\x08\x01", ""},
		"misfit":         {same, avro, `"n":1`, `"n":"x"`, "", "value: not encoded with schema 1: field .n"},
		"no registry":    {&Decoder{}, avro, `"n":1`, `"n":2`, "", "needs its schema"},
		"other registry": {other, avro, `"n":1`, `"n":2`, "", "a different schema in this registry"},
		"edited bytes":   {same, avro, "AAAAAAECAg==", "AAAAAAECBA==", "", "valueBase64 was edited"},
		"removed bytes":  {same, avro, `"valueBase64"`, `"valueError"`, "", "valueBase64 was removed"},
		"removed value":  {same, avro, `"value":{"n":1},`, "", "", "it was removed"},
		"unknown fields": {same, protobufHeader + "\x08\x01\x10\x01", `"n":1`, `"n":2`, "", "the edit would drop"},
		"rounded":        {same, jsonSchemaHeader + `{"n":9007199254740993}`, "740993", "740992", "", "rounded it"},
		"binary":         {same, "\xff", `"key"`, `"value":null,"key"`, "", "both value and valueBase64"},
		"object":         {same, "text", `"text"`, `{"n":1}`, "", "since it has no schema"},
		"misspelled":     {same, "text", `"key"`, `"kye"`, "", `unknown field "kye"`},
		"no value":       {same, "text", `,"value":"text"`, "", "", "for a tombstone"},
	} {
		var line strings.Builder
		must(t, same.WriteRecord(t.Context(), &line, &kgo.Record{Value: []byte(c.data), Timestamp: time.UnixMilli(0)}))
		got, err := c.reader.ParseRecord(t.Context(), []byte(strings.Replace(line.String(), c.old, c.new, 1)))
		if c.words != "" {
			wantError(t, name, err, c.words)
		} else if err != nil || string(got.Value) != c.want || (got.Value == nil) != (c.want == "") {
			t.Errorf("%s: got %+v, %v; want the value %q", name, got, err, c.want)
		}
	}
}
