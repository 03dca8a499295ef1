package schemas

import (
	"maps"
	"slices"
	"strings"
)

// avroPrinter orders the members of each type as Apache Avro's Java library does, because that is what other registries store.
type avroPrinter struct {
	// defined has the types of which only the name is printed.
	defined      map[*avroType]bool
	isNormalized bool
}

func printAvro(root *avroType, referenced map[*avroType]bool, isNormalized bool) Form {
	p := avroPrinter{maps.Clone(referenced), isNormalized}
	return formOf(printDocument(p.document(root, "")))
}

// document returns the JSON value of a type. namespace is that of the enclosing record.
func (p avroPrinter) document(t *avroType, namespace string) any {
	switch {
	case t.name != "":
		return p.named(t, namespace)
	case t.kind == "union":
		branches := []any{}
		for _, branch := range t.branches {
			branches = append(branches, p.document(branch, namespace))
		}
		return branches
	case t.element != nil:
		own := object{{"type", t.kind}, {t.elementKey(), p.document(t.element, namespace)}}
		return append(own, p.properties(t.source, "type", t.elementKey())...)
	case len(t.source) > 1:
		return append(object{{"type", t.kind}}, p.properties(t.source, "type")...)
	}
	return t.kind
}

func (p avroPrinter) named(t *avroType, namespace string) any {
	if p.defined[t] && t.namespace == namespace {
		return t.name
	}
	if p.defined[t] {
		return t.fullName()
	}
	p.defined[t] = true
	own := object{{"type", t.source.get("type")}, {"name", t.name}}
	if t.namespace != namespace {
		own = append(own, member{"namespace", t.namespace})
	}
	own = append(own, docOf(t.source)...)
	known := []string{"type", "name", "namespace", "doc", "aliases"}
	switch t.kind {
	case "record":
		fields := []any{}
		for _, field := range t.fields {
			fields = append(fields, p.field(field, t.namespace))
		}
		own, known = append(own, member{"fields", fields}), append(known, "fields")
	case "enum":
		own, known = append(own, t.source.only("symbols", "default")...), append(known, "symbols", "default")
	case "fixed":
		own, known = append(own, t.source.only("size")...), append(known, "size")
	}
	return slices.Concat(own, p.properties(t.source, known...), p.aliases(t.source))
}

func (p avroPrinter) field(f *avroField, namespace string) object {
	own := append(object{{"name", f.name}, {"type", p.document(f.typ, namespace)}}, docOf(f.source)...)
	own = append(own, p.sorted(f.source.only("default"))...)
	if order := strings.ToLower(f.source.text("order")); order != "" && order != "ascending" {
		own = append(own, member{"order", order})
	}
	return slices.Concat(own, p.aliases(f.source), p.properties(f.source, "name", "type", "doc", "default", "order", "aliases"))
}

// docOf returns the member doc, unless it is absent or null.
func docOf(source object) object {
	if source.get("doc") == nil {
		return nil
	}
	return source.only("doc")
}

func (p avroPrinter) aliases(source object) object {
	names, _ := stringsOf(source, "aliases") // checked by the parser
	if len(names) == 0 {
		return nil
	}
	if p.isNormalized {
		slices.Sort(names)
	}
	var values []any
	for _, name := range names {
		values = append(values, name)
	}
	return object{{"aliases", values}}
}

// properties returns the members that Avro does not define for a type, such as logicalType.
func (p avroPrinter) properties(source object, known ...string) object {
	return p.sorted(source.without(known...))
}

func (p avroPrinter) sorted(members object) object {
	if !p.isNormalized {
		return members
	}
	return sortMembers(members).(object)
}
