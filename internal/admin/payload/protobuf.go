package payload

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"

	"github.com/bufbuild/protocompile"
	"github.com/bufbuild/protocompile/parser"
	"github.com/bufbuild/protocompile/reporter"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"
)

// protobufCodec converts between a message type of a file and Protobuf's standard JSON mapping.
type protobufCodec struct {
	file    protoreflect.FileDescriptor
	types   *dynamicpb.Types               // of the file and its imports
	message protoreflect.MessageDescriptor // nil until named or indexed has selected it
	limits  *limits
	// hasOnlyProto3 is set if no field of the file and its imports has a readable default.
	hasOnlyProto3 bool
}

// ErrWhichMessage means that a Protobuf schema has several message types, and none of them was named.
var ErrWhichMessage = errors.New("name one of its message types")

// mapEntryOption is how Confluent's Java serializer registers a map: as a repeated message with this option, which the
// compiler rejects in source text. Without the option, the same bytes are a list of keys and values.
var mapEntryOption = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`\boption\s+map_entry\s*=\s*true\s*;`)
})

func compileProtobuf(ctx context.Context, root source, open opener, l *limits) (codec, error) {
	find := func(name string) (_ protocompile.SearchResult, err error) {
		text := root.text
		if name != root.name {
			text, err = open(name)
		}
		if err != nil {
			if builtIn, found := BuiltInImport(name); found {
				return builtIn, nil
			}
			return protocompile.SearchResult{}, err
		}
		if err := checkNames(text, l.protobufName); err != nil {
			return protocompile.SearchResult{}, err
		}
		return ParseWithoutCustomOptions(name, mapEntryOption().ReplaceAllString(text, ""))
	}
	compiler := protocompile.Compiler{
		MaxParallelism: 1, Resolver: protocompile.WithStandardImports(protocompile.ResolverFunc(find)),
	}
	compiled, err := compiler.Compile(ctx, root.name)
	if err != nil {
		return nil, err
	}
	files := new(protoregistry.Files)
	if err := registerWithImports(files, compiled[0]); err != nil {
		return nil, err
	}
	c := protobufCodec{file: compiled[0], types: dynamicpb.NewTypes(files), limits: l, hasOnlyProto3: true}
	for file := range files.RangeFiles {
		c.hasOnlyProto3 = c.hasOnlyProto3 && file.Syntax() == protoreflect.Proto3
	}
	return c, nil
}

// ParseWithoutCustomOptions parses a .proto file, and removes the options whose names are in parentheses. They have no effect on the
// bytes of a record, and registries accept them even if no import defines them.
func ParseWithoutCustomOptions(name, text string) (none protocompile.SearchResult, err error) {
	handler := reporter.NewHandler(nil)
	tree, err := parser.Parse(name, strings.NewReader(text), handler)
	if err != nil {
		return none, err
	}
	parsed, err := parser.ResultFromAST(tree, true, handler)
	if err != nil {
		return none, err
	}
	removeCustomOptions(parsed.FileDescriptorProto().ProtoReflect())
	return protocompile.SearchResult{ParseResult: parsed}, nil
}

// removeCustomOptions changes a part of a descriptor, and all parts within it.
func removeCustomOptions(part protoreflect.Message) {
	for field, value := range part.Range {
		switch {
		case field.Message() == nil:
		case field.IsList():
			list, kept := value.List(), 0
			for i := range list.Len() {
				option, isOption := list.Get(i).Message().Interface().(*descriptorpb.UninterpretedOption)
				if !isOption || !option.Name[0].GetIsExtension() {
					removeCustomOptions(list.Get(i).Message())
					list.Set(kept, list.Get(i))
					kept++
				}
			}
			list.Truncate(kept)
		default:
			removeCustomOptions(value.Message())
		}
	}
}

func checkNames(text string, limit int) error {
	separates := func(r rune) bool { return r != '_' && !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	for word := range strings.FieldsFuncSeq(text, separates) {
		if len(word) > limit {
			return fmt.Errorf("the schema has a name of more than %d characters", limit)
		}
	}
	return nil
}

func registerWithImports(files *protoregistry.Files, file protoreflect.FileDescriptor) error {
	if _, err := files.FindFileByPath(file.Path()); err == nil {
		return nil
	}
	for i := range file.Imports().Len() {
		if err := registerWithImports(files, file.Imports().Get(i).FileDescriptor); err != nil {
			return err
		}
	}
	return files.RegisterFile(file)
}

// named selects a message type by its name, with or without the package. "" selects the only top-level type.
func (c protobufCodec) named(name string) (protobufCodec, error) {
	if name == "" && c.file.Messages().Len() == 1 {
		c.message = c.file.Messages().Get(0)
		return c, nil
	}
	var names []string
	for _, message := range allMessages(c.file.Messages()) {
		fullName := string(message.FullName())
		if fullName == name || fullName == string(c.file.Package())+"."+name {
			c.message = message
			return c, nil
		}
		names = append(names, fullName)
	}
	return c, fmt.Errorf("%w: %s", ErrWhichMessage, strings.Join(names[:min(len(names), 50)], ", "))
}

// allMessages includes nested types.
func allMessages(messages protoreflect.MessageDescriptors) (all []protoreflect.MessageDescriptor) {
	for _, message := range declaredMessages(messages) {
		all = append(all, message)
		all = append(all, allMessages(message.Messages())...)
	}
	return all
}

// declaredMessages omits the types that the compiler generates for maps. The message indexes of Confluent's Java
// serializer count only the types in the schema's text.
func declaredMessages(messages protoreflect.MessageDescriptors) (declared []protoreflect.MessageDescriptor) {
	for i := range messages.Len() {
		if !messages.Get(i).IsMapEntry() {
			declared = append(declared, messages.Get(i))
		}
	}
	return declared
}

// indexed selects the message type whose path starts data: a count and that many indexes, as zigzag varints. A count of
// 0 stands for the first message.
func (c protobufCodec) indexed(data []byte) (_ protobufCodec, rest []byte, err error) {
	next := func() int64 {
		value, size := binary.Varint(data)
		if size <= 0 {
			return -1
		}
		data = data[size:]
		return value
	}
	count, messages := next(), declaredMessages(c.file.Messages())
	for range max(1, count) {
		index := count
		if count > 0 {
			index = next()
		}
		if index < 0 || index >= int64(len(messages)) {
			return c, nil, errors.New("the record's message index is not in the schema")
		}
		c.message = messages[index]
		messages = declaredMessages(c.message.Messages())
	}
	return c, data, nil
}

// index returns the path that indexed reads.
func (c protobufCodec) index() []byte {
	var path []int64
	for d := protoreflect.Descriptor(c.message); d.Parent() != nil; d = d.Parent() {
		index := d.Index()
		if parent, nested := d.Parent().(protoreflect.MessageDescriptor); nested {
			index = slices.IndexFunc(declaredMessages(parent.Messages()),
				func(sibling protoreflect.MessageDescriptor) bool { return sibling.Name() == d.Name() })
		}
		path = append(path, int64(index))
	}
	if len(path) == 1 && path[0] == 0 {
		return []byte{0}
	}
	data := binary.AppendVarint(nil, int64(len(path)))
	for _, index := range slices.Backward(path) {
		data = binary.AppendVarint(data, index)
	}
	return data
}

func (c protobufCodec) unmarshal(data []byte) (proto.Message, error) {
	message := dynamicpb.NewMessage(c.message)
	options := proto.UnmarshalOptions{RecursionLimit: c.limits.depth, AllowPartial: true, Resolver: &anyResolver{}}
	return message, options.Unmarshal(data, message)
}

func (c protobufCodec) toJSON(data []byte) ([]byte, error) { return c.format(data, false) }

// eachMessage visits a message and all messages in it.
func eachMessage(message protoreflect.Message, visit func(protoreflect.Message)) {
	for field, value := range message.Range {
		switch {
		case field.IsMap() && field.MapValue().Message() != nil:
			for _, entry := range value.Map().Range {
				eachMessage(entry.Message(), visit)
			}
		case field.IsMap(), field.Message() == nil:
		case field.IsList():
			for i := range value.List().Len() {
				eachMessage(value.List().Get(i).Message(), visit)
			}
		default:
			eachMessage(value.Message(), visit)
		}
	}
	visit(message)
}

// defaultsSize returns a lower bound of the bytes that the fields of a message take in JSON, if all have their defaults.
func defaultsSize(root protoreflect.Message) (size int) {
	ofType := map[protoreflect.MessageDescriptor]int{}
	eachMessage(root, func(message protoreflect.Message) {
		typ := message.Descriptor()
		if _, isKnown := ofType[typ]; !isKnown {
			ofType[typ] = 0
			for i := range typ.Fields().Len() {
				field := typ.Fields().Get(i)
				if !field.HasPresence() || hasReadableDefault(field) {
					ofType[typ] += len(field.Name()) + len(`"":0,`)
				}
				if field.HasDefault() {
					ofType[typ] += len(field.Default().String())
				}
			}
		}
		size += ofType[typ]
	})
	return size
}

// hasReadableDefault reports whether a field of proto2 or of an edition can be absent, while generated code returns a value for it.
// That excludes a message, a member of a oneof and an optional field of proto3, of which an application asks whether they are present.
func hasReadableDefault(field protoreflect.FieldDescriptor) bool {
	return field.HasPresence() && field.Message() == nil && field.ContainingOneof() == nil
}

func setDefaults(message protoreflect.Message) {
	fields := message.Descriptor().Fields()
	for i := range fields.Len() {
		if field := fields.Get(i); hasReadableDefault(field) {
			message.Set(field, message.Get(field))
		}
	}
}

// format returns the JSON form of data. With asRead, that form may have fields that encoding it again would add to data.
func (c protobufCodec) format(data []byte, asRead bool) ([]byte, error) {
	message, err := c.unmarshal(data)
	if err != nil {
		return nil, err
	}
	// The defaults of a wide message type take far more room than the two bytes with which a record can have such a message.
	if size := defaultsSize(message.ProtoReflect()); size > c.limits.output {
		return nil, c.limits.check(size, 0)
	}
	if asRead {
		eachMessage(message.ProtoReflect(), setDefaults)
	}
	resolver := &anyResolver{known: c.types, remaining: c.limits.anyBytes / max(1, len(data))}
	options := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true, AllowPartial: true, Resolver: resolver}
	text, err := options.Marshal(message)
	if err != nil {
		return nil, err
	}
	return compactJSON(text) // the library adds spaces at random
}

// anyResolver resolves the content of google.protobuf.Any, and no extensions. Each content is parsed again with a fresh
// depth limit, so only a number of them are resolved. Of the others, and of unknown types, only the type is shown.
type anyResolver struct {
	*protoregistry.Types
	known     *dynamicpb.Types
	remaining int
}

func (r *anyResolver) FindMessageByURL(url string) (protoreflect.MessageType, error) {
	if found, err := r.known.FindMessageByURL(url); err == nil && r.remaining > 0 {
		r.remaining--
		return found, nil
	}
	return (*emptypb.Empty)(nil).ProtoReflect().Type(), nil
}

// protojsonPosition matches the column in an error of package protojson, which counts characters from 1.
var protojsonPosition = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`\(line 1:(\d+)\): (.*)`) })

func (c protobufCodec) fromJSON(_ context.Context, text []byte) ([]byte, error) {
	message := dynamicpb.NewMessage(c.message)
	err := protojson.UnmarshalOptions{RecursionLimit: c.limits.depth, Resolver: c.types}.Unmarshal(text, message)
	if err == nil {
		// The bytes of a key choose its partition, so equal keys must have equal bytes.
		return proto.MarshalOptions{Deterministic: true}.Marshal(message)
	}
	match := protojsonPosition().FindStringSubmatch(err.Error())
	if match == nil {
		return nil, err
	}
	// "line 1" would contradict the line of the input that the caller names, and the library often omits the field.
	column, _ := strconv.Atoi(match[1]) // only digits
	before := string([]rune(string(text))[:column-1])
	err = fmt.Errorf("%.200s", match[2])
	if path := pathAt(text, len(before)); path != "" {
		err = inPath(path, err)
	}
	return nil, err
}

// showsAll reports whether text, the JSON form of data, has everything that data has. It lacks the fields that the
// schema does not declare, and the content of an Any whose type is unknown.
func (c protobufCodec) showsAll(data, text []byte) bool {
	original, err := c.unmarshal(data)
	if err != nil {
		return false
	}
	shown := dynamicpb.NewMessage(c.message)
	err = protojson.UnmarshalOptions{AllowPartial: true, Resolver: c.types}.Unmarshal(text, shown)
	return err == nil && proto.Equal(original, shown)
}
