package schemas

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// The parser is our own, because the library of package payload rejects schemas that Apache Avro's Java parser accepts, and keeps
// neither the order of properties nor which types come from a reference.

// avroType is a type whose names are resolved. A recursive type contains itself.
type avroType struct {
	kind string // a primitive type, record, enum, fixed, array, map or union
	// source is the type's definition, or nil for a union or a plain primitive type.
	source object

	name, namespace string          // of a record, an enum or a fixed
	aliases         map[string]bool // full names

	fields  []*avroField
	byName  map[string]*avroField
	symbols []string
	size    int
	element *avroType // of an array or a map
	// branches are those of a union.
	branches []*avroType
}

type avroField struct {
	name         string
	aliases      []string
	typ          *avroType
	hasDefault   bool
	defaultValue any
	source       object
}

func (t *avroType) fullName() string { return strings.TrimPrefix(t.namespace+"."+t.name, ".") }

// String names the type in a message.
func (t *avroType) String() string { return shorten(cmp.Or(t.fullName(), t.kind)) }

var avroPrimitives = []string{"null", "boolean", "int", "long", "float", "double", "bytes", "string"}

// maxAvroName limits a full name, which printing and comparing repeat for each use of the type.
const maxAvroName = 512

type avroParser struct {
	budget
	named  map[string]*avroType // by full name
	fields []*avroField         // of all records, for checkDefaults
	flaw   error                // the first one
}

func parseAvro(text string, references []Source) (*Schema, error) {
	p := &avroParser{named: map[string]*avroType{}}
	for _, reference := range references {
		if _, err := p.parseText(reference.Text); err != nil {
			return nil, fmt.Errorf("reference %s: %w", shorten(reference.Name), err)
		}
	}
	referenced := map[*avroType]bool{}
	for _, t := range p.named {
		referenced[t] = true
	}
	p.flaw, p.fields = nil, nil // the references are registered already
	root, err := p.parseText(text)
	if err != nil {
		return nil, err
	}
	p.checkDefaults()
	return &Schema{
		Type: Avro, avro: root, Flaw: p.flaw,
		Printed: printAvro(root, referenced, false), Normalized: printAvro(root, referenced, true),
	}, nil
}

func (p *avroParser) parseText(text string) (*avroType, error) {
	document, err := parseDocument(text)
	if err != nil {
		return nil, err
	}
	return p.parse(document, "")
}

// parse returns the type that a JSON value declares or names. namespace is that of the enclosing record.
func (p *avroParser) parse(value any, namespace string) (*avroType, error) {
	switch value := value.(type) {
	case string:
		return p.resolve(value, namespace)
	case []any:
		return p.parseUnion(value, namespace)
	case object:
		return p.parseDefinition(value, namespace)
	}
	return nil, fmt.Errorf("expected a type, not %.40s", printDocument(value))
}

func (p *avroParser) resolve(name, namespace string) (*avroType, error) {
	if slices.Contains(avroPrimitives, name) {
		return &avroType{kind: name}, nil
	}
	if t := p.named[namespace+"."+name]; t != nil && !strings.Contains(name, ".") {
		return t, nil
	}
	if t := p.named[strings.TrimPrefix(name, ".")]; t != nil {
		return t, nil
	}
	return nil, fmt.Errorf("the type %q is not defined; define it before its first use, or list it in references", shorten(name))
}

func (p *avroParser) parseUnion(values []any, namespace string) (*avroType, error) {
	union, seen := &avroType{kind: "union"}, map[string]bool{}
	for _, value := range values {
		branch, err := p.parse(value, namespace)
		if err != nil {
			return nil, err
		}
		name := cmp.Or(branch.fullName(), branch.kind)
		if branch.kind == "union" {
			return nil, errors.New("a union must not contain a union")
		}
		if seen[name] {
			return nil, fmt.Errorf("a union has the type %s twice", branch)
		}
		seen[name] = true
		union.branches = append(union.branches, branch)
	}
	return union, nil
}

func (p *avroParser) parseDefinition(source object, namespace string) (t *avroType, err error) {
	t = &avroType{kind: source.text("type"), source: source}
	switch t.kind {
	case "":
		return nil, errors.New(`an object needs a "type" that is a string`)
	case "array", "map":
		element, isGiven := source.lookup(t.elementKey())
		if !isGiven {
			return nil, fmt.Errorf("the type %s needs %q", t.kind, t.elementKey())
		}
		t.element, err = p.parse(element, namespace)
		return t, err
	case "record", "error", "enum", "fixed":
		if err := p.define(t, namespace); err != nil {
			return nil, err
		}
		return t, p.parseContent(t)
	}
	if slices.Contains(avroPrimitives, t.kind) {
		return t, nil
	}
	return p.resolve(t.kind, namespace)
}

func (t *avroType) elementKey() string {
	if t.kind == "array" {
		return "items"
	}
	return "values"
}

// define gives a named type its names.
func (p *avroParser) define(t *avroType, enclosing string) error {
	t.name, t.namespace = t.source.text("name"), enclosing
	if namespace, isGiven := t.source.get("namespace").(string); isGiven {
		t.namespace = namespace
	}
	if dot := strings.LastIndexByte(t.name, '.'); dot >= 0 {
		t.namespace, t.name = t.name[:dot], t.name[dot+1:]
	}
	switch {
	case t.name == "":
		return fmt.Errorf(`the type %s needs a "name"`, t.kind)
	case len(t.fullName()) > maxAvroName:
		return fmt.Errorf("the name %s has more than %d bytes", t, maxAvroName)
	case slices.Contains(avroPrimitives, t.fullName()):
		return fmt.Errorf("a %s must not have the name %s of a primitive type", t.kind, t)
	case p.named[t.fullName()] != nil:
		return fmt.Errorf("the type %s is defined twice; after its definition, write only its name", t)
	}
	p.named[t.fullName()] = t
	// The namespace is not checked, because Debezium derives it from names with hyphens.
	p.checkName(t.name)
	aliases, err := stringsOf(t.source, "aliases")
	t.aliases = map[string]bool{}
	for _, alias := range aliases {
		if !strings.Contains(alias, ".") {
			alias = t.namespace + "." + alias
		}
		p.spend(len(alias) / 8)
		if p.isExhausted() {
			return errors.New("the schema has too many aliases")
		}
		t.aliases[strings.TrimPrefix(alias, ".")] = true
	}
	return err
}

var avroName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[\pL_][\pL\p{Nd}_]*$`) })

func (p *avroParser) checkName(name string) {
	if p.flaw == nil && !avroName().MatchString(name) {
		p.flaw = fmt.Errorf("the name %q is invalid; use only letters, digits and _, and start with no digit", shorten(name))
	}
}

// stringsOf returns an optional member that is a list of strings.
func stringsOf(source object, name string) (texts []string, err error) {
	value, isGiven := source.lookup(name)
	items, isList := value.([]any)
	for _, item := range items {
		if text, isText := item.(string); isText {
			texts = append(texts, text)
		}
	}
	if isGiven && (!isList || len(texts) < len(items)) {
		return nil, fmt.Errorf("%q must be a list of strings", name)
	}
	return texts, nil
}

// parseContent parses the fields, the symbols or the size of a named type.
func (p *avroParser) parseContent(t *avroType) (err error) {
	switch t.kind {
	case "enum":
		return p.parseSymbols(t)
	case "fixed":
		size, _ := t.source.get("size").(json.Number)
		t.size, err = strconv.Atoi(string(size))
		if err != nil || t.size < 0 {
			return fmt.Errorf(`the fixed %s needs a "size" that is a whole number`, t)
		}
		return nil
	}
	t.kind, t.byName = "record", map[string]*avroField{}
	fields, isList := t.source.get("fields").([]any)
	if !isList {
		return fmt.Errorf(`the record %s needs a list of "fields"`, t)
	}
	for _, value := range fields {
		source, _ := value.(object)
		if err := p.parseField(t, source); err != nil {
			return err
		}
	}
	return nil
}

func (p *avroParser) parseSymbols(enum *avroType) (err error) {
	enum.symbols, err = stringsOf(enum.source, "symbols")
	if err != nil || enum.source.get("symbols") == nil {
		return fmt.Errorf(`the enum %s needs "symbols", a list of strings`, enum)
	}
	slices.Sort(enum.symbols)
	for i, symbol := range enum.symbols {
		if i > 0 && symbol == enum.symbols[i-1] {
			return fmt.Errorf("the enum %s has the symbol %s twice", enum, shorten(symbol))
		}
		p.checkName(symbol)
	}
	if symbol, hasDefault := enum.source.get("default").(string); hasDefault && !enum.hasSymbol(symbol) {
		return fmt.Errorf("the default of the enum %s is not one of its symbols", enum)
	}
	return nil
}

func (t *avroType) hasSymbol(symbol string) bool {
	_, found := slices.BinarySearch(t.symbols, symbol)
	return found
}

func (p *avroParser) parseField(record *avroType, source object) (err error) {
	field := &avroField{name: source.text("name"), source: source}
	typ, hasType := source.lookup("type")
	switch {
	case field.name == "" || !hasType:
		return fmt.Errorf(`each field of the record %s needs a "name" and a "type"`, record)
	case len(field.name) > maxAvroName:
		return fmt.Errorf("a field of the record %s has a name of more than %d bytes", record, maxAvroName)
	case record.byName[field.name] != nil:
		return fmt.Errorf("the record %s has the field %s twice", record, shorten(field.name))
	}
	p.checkName(field.name)
	field.defaultValue, field.hasDefault = source.lookup("default")
	field.aliases, err = stringsOf(source, "aliases")
	if err == nil {
		field.typ, err = p.parse(typ, record.namespace)
	}
	if err != nil {
		return fmt.Errorf("field %s: %w", shorten(field.name), err)
	}
	record.fields = append(record.fields, field)
	record.byName[field.name] = field
	p.fields = append(p.fields, field)
	return nil
}

// checkDefaults runs after parsing, because a default can have the type of a record that encloses its field.
func (p *avroParser) checkDefaults() {
	for _, field := range p.fields {
		if p.flaw == nil && field.hasDefault && !p.fits(field.defaultValue, field.typ) {
			p.flaw = fmt.Errorf(`the default %.60s of the field %s is not of the type %s; for a default of null, use the type `+
				`["null", TYPE]`, printDocument(field.defaultValue), shorten(field.name), field.typ)
		}
	}
}

// fits reports whether a JSON value is a valid default for a type.
func (p *avroParser) fits(value any, t *avroType) bool {
	defer p.descend()()
	if !p.spend(1) {
		return false
	}
	number, isNumber := value.(json.Number)
	_, isText := value.(string)
	members, isObject := value.(object)
	switch t.kind {
	case "null":
		return value == nil
	case "boolean":
		return value == true || value == false
	case "int":
		_, err := strconv.ParseInt(string(number), 10, 32)
		return err == nil
	case "long":
		_, err := number.Int64()
		return err == nil
	case "float", "double":
		return isNumber || value == "NaN" || value == "Infinity" || value == "-Infinity"
	case "union":
		return slices.ContainsFunc(t.branches, func(branch *avroType) bool { return p.fits(value, branch) })
	case "array":
		items, isList := value.([]any)
		return isList && !slices.ContainsFunc(items, func(item any) bool { return !p.fits(item, t.element) })
	case "map":
		return isObject && !slices.ContainsFunc(members, func(m member) bool { return !p.fits(m.value, t.element) })
	case "record":
		return isObject && !slices.ContainsFunc(t.fields, func(field *avroField) bool {
			p.spend(1 + len(members))
			given, isGiven := members.lookup(field.name)
			isValid := (isGiven && p.fits(given, field.typ)) || (!isGiven && field.hasDefault)
			return !isValid || p.isExhausted()
		})
	}
	return isText
}
