package schemas

import (
	"google.golang.org/protobuf/reflect/protoreflect"
)

// protobufComparison matches messages by name, and fields by number. Enums, options and services make no difference.
type protobufComparison struct {
	*comparison
	compared map[[2]protoreflect.FullName]bool
	problems []Problem
}

func compareProtobuf(shared *comparison, reader, writer protoreflect.FileDescriptor) []Problem {
	c := &protobufComparison{comparison: shared, compared: map[[2]protoreflect.FullName]bool{}}
	if reader.Package() != writer.Package() {
		return c.problem("package", "PACKAGE_CHANGED", "keep the package, or use a new topic",
			"it is %q in %s, and %q in %s", reader.Package(), c.reader, writer.Package(), c.writer)
	}
	c.compareDeclared(reader.Messages(), writer.Messages())
	return c.problems
}

func (c *protobufComparison) add(at protoreflect.Descriptor, rule, remedy, cause string, args ...any) {
	c.problems = join(c.problems, c.problem(string(at.FullName()), rule, remedy, cause, args...))
}

func isMapEntry(message protoreflect.MessageDescriptor) bool {
	return message.IsMapEntry() || message.ReservedNames().Has(mapEntryName)
}

func (c *protobufComparison) compareDeclared(readers, writers protoreflect.MessageDescriptors) {
	byName := map[protoreflect.Name]protoreflect.MessageDescriptor{}
	for i := range readers.Len() {
		byName[readers.Get(i).Name()] = readers.Get(i)
	}
	for i := range writers.Len() {
		writer := writers.Get(i)
		reader := byName[writer.Name()]
		switch {
		case isMapEntry(writer):
			// Its name is derived from that of its field, which may be renamed or removed.
		case reader == nil:
			c.add(writer, "MESSAGE_REMOVED", c.either("keep the message, even if no field uses it",
				"declare the new message in another file and import that, or use the level BACKWARD"),
				"%s has this message, and %s lacks it", c.writer, c.reader)
		default:
			c.compareMessages(reader, writer)
			c.compareDeclared(reader.Messages(), writer.Messages())
		}
	}
}

func fieldsByNumber(fields protoreflect.FieldDescriptors) map[protoreflect.FieldNumber]protoreflect.FieldDescriptor {
	byNumber := map[protoreflect.FieldNumber]protoreflect.FieldDescriptor{}
	for i := range fields.Len() {
		byNumber[fields.Get(i).Number()] = fields.Get(i)
	}
	return byNumber
}

func (c *protobufComparison) compareMessages(reader, writer protoreflect.MessageDescriptor) {
	pair := [2]protoreflect.FullName{reader.FullName(), writer.FullName()}
	if c.compared[pair] {
		return
	}
	c.compared[pair] = true
	read, written := fieldsByNumber(reader.Fields()), fieldsByNumber(writer.Fields())
	const keepRequired = "add only optional fields, and keep the required ones"
	for i := range reader.Fields().Len() {
		field := reader.Fields().Get(i)
		if old := written[field.Number()]; old != nil {
			c.compareFields(field, old)
		} else if field.Cardinality() == protoreflect.Required {
			c.add(field, "REQUIRED_FIELD_ADDED", keepRequired, "%s requires this field, and %s lacks it", c.reader, c.writer)
		}
	}
	for i := range writer.Fields().Len() {
		field := writer.Fields().Get(i)
		if read[field.Number()] == nil && field.Cardinality() == protoreflect.Required {
			c.add(field, "REQUIRED_FIELD_REMOVED", keepRequired, "%s requires this field, and %s lacks it", c.writer, c.reader)
		}
	}
	c.compareOneofs(reader, writer, read, written)
}

// encodingOf returns a name that the types share whose values can be read as each other.
func encodingOf(field protoreflect.FieldDescriptor) string {
	switch kind := field.Kind(); kind {
	case protoreflect.Int32Kind, protoreflect.Int64Kind, protoreflect.Uint32Kind, protoreflect.Uint64Kind, protoreflect.BoolKind,
		protoreflect.EnumKind:
		return "varint"
	case protoreflect.Sint32Kind, protoreflect.Sint64Kind:
		return "zigzag"
	case protoreflect.StringKind, protoreflect.BytesKind:
		return "bytes"
	case protoreflect.Sfixed32Kind:
		return "fixed32"
	case protoreflect.Sfixed64Kind:
		return "fixed64"
	}
	return typeNameOf(field)
}

func typeNameOf(field protoreflect.FieldDescriptor) string {
	switch message := field.Message(); {
	case message == nil:
		return field.Kind().String()
	case isMapEntry(message):
		return "map"
	default:
		return "message " + string(message.FullName())
	}
}

// labelOf returns the label that a field's declaration has, or "".
func labelOf(field protoreflect.FieldDescriptor) string {
	if field.Cardinality() == protoreflect.Optional && !field.HasOptionalKeyword() {
		return ""
	}
	return field.Cardinality().String()
}

func (c *protobufComparison) compareFields(reader, writer protoreflect.FieldDescriptor) {
	const newNumber = "keep the field, and add a field with a new number"
	isNumber := reader.Message() == nil && encodingOf(reader) != "bytes"
	hasOtherLabel := labelOf(reader) != "" && labelOf(writer) != "" && labelOf(reader) != labelOf(writer)
	switch {
	case encodingOf(reader) != encodingOf(writer):
		c.add(reader, "FIELD_TYPE_CHANGED", newNumber, "the field number %d is a %s in %s, and a %s in %s",
			reader.Number(), typeNameOf(reader), c.reader, typeNameOf(writer), c.writer)
	case isNumber && hasOtherLabel:
		c.add(reader, "FIELD_NUMERIC_LABEL_CHANGED", newNumber, "the field is %s in %s, and %s in %s",
			labelOf(reader), c.reader, labelOf(writer), c.writer)
	case reader.Message() != nil:
		// This also reaches the entries of maps, and the messages of references.
		c.compareMessages(reader.Message(), writer.Message())
	}
}

// oneofOf returns the oneof in which a field is declared, or nil. The compiler also makes a oneof for each optional field of proto3.
func oneofOf(field protoreflect.FieldDescriptor) protoreflect.OneofDescriptor {
	if field == nil || field.ContainingOneof() == nil || field.HasOptionalKeyword() {
		return nil
	}
	return field.ContainingOneof()
}

func (c *protobufComparison) compareOneofs(
	reader, writer protoreflect.MessageDescriptor, read, written map[protoreflect.FieldNumber]protoreflect.FieldDescriptor,
) {
	// firstOf has, for each oneof of the reader, the first of its fields that the writer has too. The value is nil without one.
	firstOf := map[protoreflect.Name]protoreflect.FieldDescriptor{}
	for i := range reader.Fields().Len() {
		field := reader.Fields().Get(i)
		oneof := oneofOf(field)
		if oneof == nil {
			continue
		}
		first, old := firstOf[oneof.Name()], written[field.Number()]
		if first == nil {
			firstOf[oneof.Name()] = old
			continue
		}
		if old != nil && (oneofOf(old) == nil || oneofOf(old) != oneofOf(first)) {
			c.add(field, "MULTIPLE_FIELDS_MOVED_TO_ONEOF", "leave existing fields where they are, and put only new fields in a oneof",
				"%s can set both %s and %s, and the oneof %s of %s keeps only one", c.writer, first.Name(), old.Name(), oneof.Name(), c.reader)
		}
	}
	for i := range writer.Fields().Len() {
		old := writer.Fields().Get(i)
		oneof := oneofOf(old)
		if oneof == nil {
			continue
		}
		_, readerHasOneof := firstOf[oneof.Name()]
		if now := oneofOf(read[old.Number()]); readerHasOneof && (now == nil || now.Name() != oneof.Name()) {
			c.add(old, "ONEOF_FIELD_REMOVED", c.either("keep the field in the oneof", "add the field outside the oneof"),
				"%s has this field in the oneof %s, and %s does not", c.writer, oneof.Name(), c.reader)
		}
	}
}
