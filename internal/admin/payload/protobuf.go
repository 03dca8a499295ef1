package payload

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"unicode"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"
)

// maxProtobufName limits identifiers, which the output repeats for each value.
const maxProtobufName = 128

// compileProtobuf compiles the last source, which may import the others and the well-known types.
func compileProtobuf(ctx context.Context, sources []source) (toJSON func([]byte) ([]byte, error), err error) {
	files := map[string]string{}
	for _, s := range sources {
		files[s.name] = s.text
		for word := range strings.FieldsFuncSeq(s.text,
			func(r rune) bool { return r != '_' && !unicode.IsLetter(r) && !unicode.IsDigit(r) }) {
			if len(word) > maxProtobufName {
				return nil, fmt.Errorf("the schema has a name of more than %d characters", maxProtobufName)
			}
		}
	}
	compiler := protocompile.Compiler{MaxParallelism: 1, Resolver: protocompile.WithStandardImports(
		&protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(files)})}
	compiled, err := compiler.Compile(ctx, sources[len(sources)-1].name)
	if err != nil {
		return nil, err
	}
	return func(data []byte) ([]byte, error) {
		descriptor, data, err := indexedMessage(compiled[0], data)
		if err != nil {
			return nil, err
		}
		message := dynamicpb.NewMessage(descriptor)
		options := proto.UnmarshalOptions{RecursionLimit: maxDepth, AllowPartial: true, Resolver: anyResolver{}}
		if err := options.Unmarshal(data, message); err != nil {
			return nil, err
		}
		return protojson.MarshalOptions{UseProtoNames: true, AllowPartial: true, Resolver: anyResolver{}}.Marshal(message)
	}, nil
}

// anyResolver resolves the content of google.protobuf.Any to a message without fields, so that only its type is shown.
// The content would be decoded without a depth limit.
type anyResolver struct{ *protoregistry.Types }

func (anyResolver) FindMessageByURL(string) (protoreflect.MessageType, error) {
	return (*emptypb.Empty)(nil).ProtoReflect().Type(), nil
}

// indexedMessage reads the path to the record's message type: a count and that many indexes, as zigzag varints. A count
// of 0 stands for the first message.
func indexedMessage(
	file protoreflect.FileDescriptor, data []byte,
) (message protoreflect.MessageDescriptor, rest []byte, err error) {
	next := func() int64 {
		value, size := binary.Varint(data)
		if size <= 0 {
			return -1
		}
		data = data[size:]
		return value
	}
	count, messages := next(), file.Messages()
	for i := range max(1, count) {
		index := count
		if count > 0 {
			index = next()
		}
		if index < 0 || index >= int64(messages.Len()) || i > maxDepth {
			return nil, nil, errors.New("the record's message index is not in the schema")
		}
		message = messages.Get(int(index))
		messages = message.Messages()
	}
	return message, data, nil
}
