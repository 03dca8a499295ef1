package schemas

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/bufbuild/protocompile"
	"github.com/jhump/protoreflect/v2/protoprint"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/stelelog/stele/internal/admin/payload"
)

// Confluent's Java serializer writes a map as a repeated message with the option map_entry, which the compiler rejects. That message
// must stay in the stored text, because the message indexes in the serializer's records count it. So a reserved name stands in for
// the option while the schema is compiled.
const (
	mapEntryOption = "option map_entry = true;"
	mapEntryName   = "_stands_for_map_entry"
	mapEntryMarker = `reserved "` + mapEntryName + `";`
)

const (
	// rootFile is the name under which a schema is compiled. No import can have that name by accident.
	rootFile = "schema"
	// maxProtobufWords limits a schema together with its references. Some steps of the libraries take quadratic time.
	maxProtobufWords = 60_000
	maxProtobufName  = 256
)

var protobufPatterns = sync.OnceValue(func() (p struct{ mapEntry, token *regexp.Regexp }) {
	p.mapEntry = regexp.MustCompile(`\boption\s+map_entry\s*=\s*true\s*;`)
	// A comment, a string, a bracket, or a name.
	p.token = regexp.MustCompile(`//.*|/\*(?s:.*?)(?:\*/|$)|"(?:[^"\\\n]|\\.)*"?|'(?:[^'\\\n]|\\.)*'?|[{}<>\[\]]|[\w.]+`)
	return p
})

// checkProtobufSize rejects texts that would cost the compiler too much.
func checkProtobufSize(sources []Source) error {
	words := 0
	for _, source := range sources {
		depth := 0
		for _, token := range protobufPatterns().token.FindAllString(source.Text, maxProtobufWords+1) {
			words++
			switch token[0] {
			case '{', '<', '[':
				depth++
			case '}', '>', ']':
				depth = max(0, depth-1)
			case '/', '"', '\'':
			default:
				if len(token) > maxProtobufName {
					return fmt.Errorf("the schema has a name of more than %d characters", maxProtobufName)
				}
			}
			if depth > maxDepth {
				return fmt.Errorf("the schema is nested more than %d levels deep", maxDepth)
			}
		}
		if words > maxProtobufWords {
			return fmt.Errorf("the schema and its references have more than %d names, numbers and comments", maxProtobufWords)
		}
	}
	return nil
}

func parseProtobuf(ctx context.Context, text string, references []Source) (*Schema, error) {
	descriptor, err := decodeDescriptor(text)
	if err != nil {
		return nil, err
	}
	if descriptor != nil {
		file, err := compileProtobuf(ctx, protocompile.SearchResult{Proto: descriptor}, references, withAllOptions)
		if err != nil {
			return nil, err
		}
		// The text is compiled again below, which proves that clients will be able to parse what is stored.
		if text, err = printProtobuf(file, nil); err != nil {
			return nil, err
		}
	}
	if err := checkProtobufSize(append(slices.Clip(references), Source{Text: text})); err != nil {
		return nil, err
	}
	root, _ := withAllOptions(rootFile, text) // cannot fail
	file, err := compileProtobuf(ctx, root, references, withAllOptions)
	if err != nil {
		return parseWithUnknownOptions(ctx, text, references)
	}
	inOwnOrder, ownErr := printProtobuf(file, nil)
	// A descriptor does not say whether a nested message was declared before or after a field. So a schema that Python has sent
	// must be the same as its .proto file in either case.
	byKind, kindErr := printProtobuf(file, func(a, b protoprint.Element) bool { return a.Kind() < b.Kind() })
	normalized, normalizedErr := printProtobuf(file, isBeforeWhenNormalized)
	return &Schema{
		Type: Protobuf, protobuf: file, WasSerialized: descriptor != nil,
		Printed: Form{inOwnOrder, sha256.Sum256([]byte(byKind))}, Normalized: formOf(normalized),
	}, errors.Join(ownErr, kindErr, normalizedErr)
}

// parseWithUnknownOptions accepts custom options that no import defines, as other registries do. The text is stored as it is, because
// the printed form would lack those options.
func parseWithUnknownOptions(ctx context.Context, text string, references []Source) (*Schema, error) {
	root, err := withoutCustomOptions(rootFile, text)
	if err != nil {
		return nil, err
	}
	file, err := compileProtobuf(ctx, root, references, withoutCustomOptions)
	if err != nil {
		return nil, err
	}
	return &Schema{Type: Protobuf, protobuf: file, Printed: formOf(text), Normalized: formOf(text)}, nil
}

// isBeforeWhenNormalized keeps the order of messages, by which records name their type, and that of an enum's values, of which the
// first is the default.
func isBeforeWhenNormalized(a, b protoprint.Element) bool {
	switch {
	case a.Kind() != b.Kind():
		return a.Kind() < b.Kind()
	case a.Kind() == protoprint.KindField:
		return a.Number() < b.Number()
	case a.Kind() == protoprint.KindImport, a.Kind() == protoprint.KindOption:
		return a.Name() < b.Name()
	}
	return false
}

// decodeDescriptor returns nil unless text is in base64, as Confluent's client for Python sends it. No .proto file is.
func decodeDescriptor(text string) (*descriptorpb.FileDescriptorProto, error) {
	encoded, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return nil, nil
	}
	descriptor := new(descriptorpb.FileDescriptorProto)
	if err := (proto.UnmarshalOptions{RecursionLimit: maxDepth}).Unmarshal(encoded, descriptor); err != nil {
		return nil, errors.New("it is neither the text of a .proto file nor a FileDescriptorProto in base64")
	}
	if words := countWords(descriptor.ProtoReflect()); words > maxProtobufWords {
		return nil, errors.New("the descriptor has too many or too long names")
	}
	descriptor.Name, descriptor.SourceCodeInfo = new(rootFile), nil
	addJSONNames(descriptor.MessageType)
	return descriptor, nil
}

// addJSONNames gives each field its default JSON name, unless it has another. The descriptors in generated code omit those names,
// and the compiler would report that all fields of a message have the same name "".
func addJSONNames(messages []*descriptorpb.DescriptorProto) {
	for _, message := range messages {
		for _, field := range message.Field {
			words := strings.Split(field.GetName(), "_")
			for i, word := range words {
				if i > 0 && word != "" {
					words[i] = strings.ToUpper(word[:1]) + word[1:]
				}
			}
			field.JsonName = cmp.Or(field.JsonName, new(strings.Join(words, "")))
		}
		addJSONNames(message.NestedType)
	}
}

// countWords estimates what checkProtobufSize would count in the text of a descriptor. A name that is too long exceeds the limit.
func countWords(m protoreflect.Message) (words int) {
	for field, value := range m.Range {
		isName := field.Name() == "name" || field.Name() == "package"
		switch {
		case field.IsList():
			words += value.List().Len()
			for i := 0; field.Message() != nil && i < value.List().Len(); i++ {
				words += 2 + countWords(value.List().Get(i).Message())
			}
		case isName && len(value.String()) > maxProtobufName:
			words += maxProtobufWords
		}
	}
	return words
}

// protobufReader prepares the text of a file for the compiler.
type protobufReader func(name, text string) (protocompile.SearchResult, error)

func withAllOptions(_, text string) (protocompile.SearchResult, error) {
	return protocompile.SearchResult{Source: strings.NewReader(markMapEntries(text))}, nil
}

func withoutCustomOptions(name, text string) (protocompile.SearchResult, error) {
	return payload.ParseWithoutCustomOptions(name, markMapEntries(text))
}

func markMapEntries(text string) string {
	return protobufPatterns().mapEntry.ReplaceAllString(text, mapEntryMarker)
}

func compileProtobuf(
	ctx context.Context, root protocompile.SearchResult, references []Source, read protobufReader,
) (protoreflect.FileDescriptor, error) {
	find := func(name string) (protocompile.SearchResult, error) {
		if name == rootFile {
			return root, nil
		}
		text, err := findSource(references, name)
		if err == nil {
			return read(name, text)
		}
		if builtIn, found := payload.BuiltInImport(name); found {
			return builtIn, nil
		}
		return protocompile.SearchResult{}, err
	}
	compiler := protocompile.Compiler{
		MaxParallelism: 1, Resolver: protocompile.WithStandardImports(protocompile.ResolverFunc(find)),
		SourceInfoMode: protocompile.SourceInfoStandard, // for the order of the declarations
	}
	compiled, err := compiler.Compile(ctx, rootFile)
	if err != nil {
		return nil, err
	}
	return compiled[0], nil
}

// printProtobuf returns the text of a file without comments. If isBefore is nil, the declarations keep their order.
func printProtobuf(file protoreflect.FileDescriptor, isBefore func(a, b protoprint.Element) bool) (string, error) {
	printer := protoprint.Printer{Compact: true, OmitComments: protoprint.CommentsAll, CustomSortFunction: isBefore}
	text, err := printer.PrintProtoToString(file)
	return strings.ReplaceAll(text, mapEntryMarker, mapEntryOption), err
}

// Serialized returns a Protobuf schema as a FileDescriptorProto in base64.
func (s *Schema) Serialized() (string, error) {
	descriptor := protodesc.ToFileDescriptorProto(s.protobuf)
	descriptor.SourceCodeInfo = nil
	restoreMapEntries(descriptor.MessageType)
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(descriptor)
	return base64.StdEncoding.EncodeToString(encoded), err
}

func restoreMapEntries(messages []*descriptorpb.DescriptorProto) {
	for _, message := range messages {
		if slices.Contains(message.ReservedName, mapEntryName) {
			message.ReservedName, message.Options = nil, &descriptorpb.MessageOptions{MapEntry: new(true)}
			// Java declares both fields as optional, and no map's entry may do so.
			message.OneofDecl = nil
			for _, field := range message.Field {
				field.Proto3Optional, field.OneofIndex = nil, nil
			}
		}
		restoreMapEntries(message.NestedType)
	}
}
