package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/protowire"
)

func newFranzClient() *sr.Client {
	file := settings("schema-registry.properties")
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM(must(os.ReadFile(file["ssl.ca.location"])))
	user, password, _ := strings.Cut(file["basic.auth.user.info"], ":")
	return must(sr.NewClient(
		sr.URLs(strings.Split(file["url"], ",")...), sr.BasicAuth(user, password), sr.DialTLSConfig(&tls.Config{RootCAs: authorities})))
}

// franzRound encodes the data by hand, because package sr only adds the schema's ID.
func franzRound(version int, carry carrier) {
	ctx, client := context.Background(), newFranzClient()
	cents := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), 1200)
	for _, format := range []struct {
		sr.SchemaType
		text, name, referenced string
		index                  []int
		data                   []byte
	}{
		{sr.TypeAvro, fmt.Sprintf(avroOrder, "franz-go", version), "Money", avroMoney, nil, binary.AppendVarint(nil, 1200)},
		{sr.TypeJSON, fmt.Sprintf(jsonOrder, "franz-go", version), "cents.json", jsonMoney, nil, []byte(`{"total":{"cents":1200}}`)},
		{
			sr.TypeProtobuf, fmt.Sprintf(protobufOrder, version), "shop/money.proto", protobufMoney, []int{0},
			protowire.AppendBytes(protowire.AppendTag(nil, protowire.Number(version), protowire.BytesType), cents),
		},
	} {
		topic := "franz-" + strings.ToLower(format.String())
		referenced := must(client.CreateSchema(ctx, format.name, sr.Schema{Type: format.SchemaType, Schema: format.referenced}))
		references := []sr.SchemaReference{{Name: format.name, Subject: format.name, Version: referenced.Version}}
		created := must(client.CreateSchema(ctx, topic+"-value", sr.Schema{Type: format.SchemaType, Schema: format.text, References: references}))

		var header sr.ConfluentHeader
		read := carry(topic, nil, append(must(header.AppendEncode(nil, created.ID, format.index)), format.data...))
		id, _, err := header.DecodeID(read.Value)
		check(err)
		schema := must(client.SchemaByID(ctx, id))
		found := must(client.LookupSchema(ctx, created.Subject, schema))
		if found.Version != version || schema.Type != format.SchemaType || !slices.Equal(schema.References, references) {
			log.Panicf("the ID %d in %s is %+v, want version %d with the references %v", id, topic, found, version, references)
		}
	}
}
