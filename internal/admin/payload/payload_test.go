package payload

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestDecodesSchemasAndRejectsHostileOnes(t *testing.T) {
	laughs := `{"type":"record","name":"R0","fields":[{"name":"a","type":"null"}]}`
	padded := "" // each field is within the limit, and the size of the last one is never read
	for i := 1; i < 30; i++ {
		if i == 15 {
			padded = `{"type":"record","name":"P","fields":[{"name":"a","type":` + laughs + `},`
			for field := range 50 {
				padded += fmt.Sprintf(`{"name":"a%d","type":"R14"},`, field)
			}
			padded += `{"name":"b","type":{"type":"fixed","name":"F","size":100000}}]}`
		}
		laughs = fmt.Sprintf(`{"type":"record","name":"R%d","fields":[{"name":"a","type":%s},{"name":"b","type":"R%d"}]}`,
			i, laughs, i-1)
	}
	type object = map[string]any
	responses := map[string]object{
		"/schemas/ids/1": {
			"schema": `{"type":"record","name":"A","fields":[
				{"name":"n","type":["null","long"]},{"name":"c","type":"C"}]}`,
			"references": []object{{"name": "C", "subject": "c", "version": 1}},
		},
		"/subjects/c/versions/1": {"schema": `{"type":"enum","name":"C","symbols":["RED"]}`},
		"/schemas/ids/2": {"schemaType": "PROTOBUF", "schema": `syntax = "proto3"; import "google/protobuf/any.proto";
			message A { A a = 1; google.protobuf.Any any = 2; } message B { string s = 1; }`},
		"/schemas/ids/3": {"schema": laughs},
		"/schemas/ids/5": {"schema": padded},
		"/schemas/ids/4": {"schemaType": "JSON", "schema": "{}"},
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "secret" || responses[r.URL.Path] == nil {
			w.WriteHeader(http.StatusNotFound)
		}
		json.NewEncoder(w).Encode(responses[r.URL.Path])
	}))
	defer server.Close()
	registry, err := NewRegistry(RegistryOptions{URLs: []string{server.URL}, UserInfo: "ann:secret", InBroker: true})
	if err != nil {
		t.Fatal(err)
	}
	const header = "\x00\x00\x00\x00"
	deep := ""
	for range 60 {
		deep = "\x0a" + string(rune(len(deep))) + deep
	}
	for data, want := range map[string]string{
		header + "\x01\x02\x54\x00":                  `Avro {"n":42,"c":"RED"}`,
		header + "\x02\x02\x02\x0a\x02hi":            `Protobuf {"s":"hi"}`,
		header + "\x02\x00\x12\x05\x0a\x03a/B":       `Protobuf {"any":{"@type":"a/B"`,
		header + "\x02\x00" + deep:                   "recursion depth",
		header + "\x02\x02\x7e":                      "index is not in the schema",
		header + "\x03":                              "the result has more than",
		header + "\x05":                              "the result has more than",
		header + "\x04{ }":                           "JSON {}",
		header + "\x09":                              "not decoded with schema 9",
		"a\u202eb":                                   `text a\u202eb`,
		"\xff\x01":                                   "hex ff 01",
		strings.Repeat("[", 9) + " 1 " + "]]]]]]]]]": "JSON [[[[[[[[[1]",
	} {
		v := (&Decoder{Registry: registry}).Decode(t.Context(), []byte(data), nil)
		if got := v.Format + " " + v.Preview() + " " + v.Note; !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", data, got, want)
		}
	}
}

func TestDeepJSONIsNotIndented(t *testing.T) {
	text := strings.Repeat("[", 5000) + strings.Repeat("]", 5000)
	if tokens := Plain([]byte(text)).Tokens(); len(tokens) != 1 || tokens[0].Text != text {
		t.Errorf("got %d tokens", len(tokens))
	}
}

func TestTheNextURLIsTriedIfARegistryIsUnavailable(t *testing.T) {
	var urls []string
	for _, status := range []int{http.StatusServiceUnavailable, http.StatusOK} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			fmt.Fprint(w, "[]")
		}))
		defer server.Close()
		urls = append(urls, server.URL)
	}
	registry, err := NewRegistry(RegistryOptions{URLs: urls})
	if err == nil {
		_, err = registry.Client().Subjects(t.Context())
	}
	if err != nil {
		t.Errorf("got %v, want the response of the second registry", err)
	}
}
