package registry

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/schemas"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

// This file has the handlers whose request contains a schema.

// maxReferences limits the references of a schema, including the indirect ones.
const maxReferences = 200

// parse parses a schema with its references. The error is an *apiError, unless the request has run out of time.
func (q *request) parse(d *definition) (*schemas.Schema, error) {
	var sources []schemas.Source
	if err := q.collect(d.References, &sources, map[*version]bool{}); err != nil {
		return nil, err
	}
	if err := q.registry.parsing.acquire(q.ctx); err != nil {
		return nil, err
	}
	defer q.registry.parsing.release()
	parsed, err := schemas.Parse(q.ctx, d.format(), d.Text, sources)
	if q.ctx.Err() != nil {
		return nil, q.ctx.Err()
	}
	if err != nil {
		return nil, reject(codeInvalidSchema, "Invalid %s schema: %.1000s", d.format(), err.Error())
	}
	return parsed, nil
}

// collect adds the texts of references to sources, each after its own references.
func (q *request) collect(references []reference, sources *[]schemas.Source, visited map[*version]bool) error {
	for _, ref := range references {
		v := q.state.version(ref.Subject, ref.Version)
		if v == nil {
			return reject(codeInvalidSchema, "Invalid schema: the reference %.200s names version %d of the subject %.200s, which "+
				"does not exist; register that first", ref.Name, ref.Version, ref.Subject)
		}
		isNew := !visited[v]
		visited[v] = true
		if len(visited) > maxReferences {
			return reject(codeInvalidSchema, "Invalid schema: it has more than %d references", maxReferences)
		}
		if isNew {
			if err := q.collect(v.References, sources, visited); err != nil {
				return err
			}
		}
		// Two files may know one schema under different names. Avro ignores those names, and would define its types twice.
		isNamed := slices.ContainsFunc(*sources, func(s schemas.Source) bool { return s.Name == ref.Name })
		if (v.format() == schemas.Avro && isNew) || (v.format() != schemas.Avro && !isNamed) {
			*sources = append(*sources, schemas.Source{Name: ref.Name, Text: v.Text})
		}
	}
	return nil
}

// proposal is the schema in a request.
type proposal struct {
	definition
	ID      int `json:"id"`
	Version int `json:"version"`

	parsed       *schemas.Schema
	isNormalized bool
}

func isEmptyJSON(value json.RawMessage) bool {
	var members map[string]any
	return len(value) == 0 || (json.Unmarshal(value, &members) == nil && len(members) == 0)
}

// readProposal parses the request's schema, after checking that the client has op on the subject.
func (q *request) readProposal(op security.Operation) (p *proposal, err error) {
	if err := q.requireUse(op, q.subject); err != nil {
		return nil, err
	}
	p = &proposal{isNormalized: q.flag("normalize")}
	if err := q.decodeBody(p); err != nil {
		return nil, err
	}
	if !isEmptyJSON(p.Metadata) || !isEmptyJSON(p.RuleSet) {
		return nil, reject(codeInvalidSchema, "Invalid schema: Stele's registry supports neither metadata nor ruleSet")
	}
	if len(p.References) > maxReferences {
		return nil, reject(codeInvalidSchema, "Invalid schema: it has more than %d references", maxReferences)
	}
	p.Metadata, p.RuleSet = nil, nil
	if p.Type == schemas.Avro {
		p.Type = ""
	}
	for i := range p.References {
		ref := &p.References[i]
		if live := q.state.versions(ref.Subject, false); ref.Version == latest && len(live) > 0 {
			ref.Version = live[len(live)-1].Version
		}
		// A reference would otherwise make any schema readable.
		if !q.mayReadVersion(ref.Subject, ref.Version) {
			return nil, q.requireUse(security.Read, ref.Subject)
		}
	}
	p.parsed, err = q.parse(&p.definition)
	return p, err
}

// form returns the proposal as it is compared and stored.
func (p *proposal) form() schemas.Form {
	if p.isNormalized {
		return p.parsed.Normalized
	}
	return p.parsed.Printed
}

// comparable returns references in the order in which they are compared and stored.
func (p *proposal) comparable(references []reference) []reference {
	// An Avro reference may use the types of those before it, so its position matters.
	if !p.isNormalized || p.format() == schemas.Avro {
		return references
	}
	return slices.SortedFunc(slices.Values(references), func(a, b reference) int { return cmp.Compare(a.Name, b.Name) })
}

// findSame returns the newest of the versions that is the proposed schema, or nil.
func (q *request) findSame(p *proposal, versions []*version) (*version, error) {
	references := p.comparable(p.References)
	for _, v := range slices.Backward(versions) {
		if v.format() != p.format() || !slices.Equal(p.comparable(v.References), references) {
			continue
		}
		if v.Text == p.Text || v.Text == p.form().Text {
			return v, nil
		}
		// The stored text may have been printed by another registry, or by another release.
		identities, err := q.identitiesOf(v)
		if err != nil {
			return nil, err
		}
		// Karapace sorts the members of each object, and applications go on sending them in their own order after a move.
		wasSorted := p.format() != schemas.Protobuf && identities[0] == p.parsed.Normalized.Identity
		if wasSorted || slices.Contains(identities[:], p.form().Identity) {
			return v, nil
		}
	}
	return nil, nil
}

// identitiesOf returns the identities of a version's printed and normalized form. They are zero if it cannot be parsed.
func (q *request) identitiesOf(v *version) (identities [2][sha256.Size]byte, err error) {
	if cached := v.identities.Load(); cached != nil {
		return *cached, nil
	}
	parsed, err := q.parse(&v.definition)
	if _, isInvalid := errors.AsType[*apiError](err); isInvalid {
		return identities, nil
	}
	if err != nil {
		return identities, err
	}
	identities = [2][sha256.Size]byte{parsed.Printed.Identity, parsed.Normalized.Identity}
	v.identities.Store(&identities)
	return identities, nil
}

func lookUp(q *request) (any, error) {
	if err := q.requireUse(security.Read, q.subject); err != nil {
		return nil, err
	}
	versions := q.state.versions(q.subject, q.flag("deleted"))
	if len(versions) == 0 {
		return nil, q.noSubject()
	}
	p, err := q.readProposal(security.Read)
	if err != nil {
		return nil, err
	}
	v, err := q.findSame(p, versions)
	if err != nil {
		return nil, err
	}
	if v == nil {
		return nil, reject(codeNoSchema, "Schema not found: it is no version of the subject %s", q.subject)
	}
	return q.describe(v)
}

// registered is the response to a registration.
type registered struct {
	ID      int    `json:"id"`
	Version int    `json:"version"`
	GUID    string `json:"guid"`
	definition
}

func (q *request) respondWith(v *version) (any, error) {
	d, err := q.formatted(v)
	return registered{v.ID, v.Version, payload.FormatGUID(v.guid), d}, err
}

func register(q *request) (any, error) {
	p, err := q.readProposal(security.Write)
	if err != nil {
		return nil, err
	}
	if mode.of(q.state, q.subject) == modeImport && p.ID > 0 {
		return q.importVersion(p)
	}
	live := q.state.versions(q.subject, false)
	same, err := q.findSame(p, live)
	if err != nil {
		return nil, err
	}
	// Producers register their schema at each start. That must work in every mode, and after the level has become stricter.
	if same != nil && (p.ID <= 0 || p.ID == same.ID) {
		return q.respondWith(same)
	}
	if err := q.checkNewVersion(p, live); err != nil {
		return nil, err
	}
	value := schemaValue{Subject: q.subject, Version: q.nextVersion(), definition: p.definition}
	value.Text, value.References = p.form().Text, p.comparable(p.References)
	// The deleted version may have the text of another registry, and records with its ID may still exist.
	deleted, err := q.findSame(p, q.state.versions(q.subject, true))
	if err != nil {
		return nil, err
	}
	if deleted != nil {
		value.definition, value.ID, value.GUID = deleted.definition, deleted.ID, deleted.GUID
		return q.add(value, q.state.ids)
	}
	for _, v := range q.state.byGUID[value.guid()] {
		if v.equals(&value.definition) {
			value.ID = v.ID
			return q.add(value, q.state.ids)
		}
	}
	value.ID, err = q.state.nextID(q.registry.o.Now(), q.registry.o.Log.Losses())
	if err != nil {
		return nil, err
	}
	return q.add(value, idMark{Highest: value.ID, IssuedAt: new(q.state.position.Offset), IssuedIn: q.state.position.TopicID})
}

func (q *request) nextVersion() int {
	if versions := q.state.subjects[q.subject]; len(versions) > 0 {
		return versions[len(versions)-1].Version + 1
	}
	return 1
}

func (q *request) checkNewVersion(p *proposal, live []*version) error {
	switch current := mode.of(q.state, q.subject); {
	case current == modeImport:
		return reject(codeNotPermitted, "the subject %s is in the mode IMPORT, so a new version needs an id", q.subject)
	case current != modeReadWrite:
		return reject(codeNotPermitted, "the subject %s is in the mode %s", q.subject, current)
	case p.ID > 0:
		return reject(codeNotPermitted, "the subject %s accepts an id only in the mode IMPORT", q.subject)
	case p.Version > 0 && p.Version != q.nextVersion():
		return reject(codeInvalidSchema, "the next version of the subject %s is %d, not %d", q.subject, q.nextVersion(), p.Version)
	case p.parsed.Flaw != nil:
		return reject(codeInvalidSchema, "Invalid %s schema: %v", p.format(), p.parsed.Flaw)
	case len(live) > 0 && !isEmptyJSON(live[len(live)-1].RuleSet):
		// Confluent's registry copies the rules to the new version. Without them, producers would stop encrypting fields.
		return reject(codeNotPermitted, "the subject %s has a ruleSet, which Stele's registry cannot give to a new version", q.subject)
	}
	for _, ref := range p.References {
		if q.state.version(ref.Subject, ref.Version).Deleted {
			return reject(codeInvalidSchema, "Invalid schema: version %d of the subject %s is deleted", ref.Version, ref.Subject)
		}
	}
	problems, err := q.incompatibilities(p, q.versionsToCheck(live))
	if err == nil && len(problems) > 0 {
		return reject(codeIncompatible, "The schema is incompatible with the subject %s, whose level is %s. %s.", q.subject,
			level.of(q.state, q.subject), strings.Join(problems, ". "))
	}
	return err
}

// add writes a new version, together with the mark of the IDs.
func (q *request) add(value schemaValue, ids idMark) (any, error) {
	if len(q.state.subjects[q.subject]) >= maxVersions || value.Version > math.MaxInt32 {
		return nil, reject(codeNotPermitted, "the subject %s has %d versions; delete old ones permanently", q.subject, maxVersions)
	}
	value.Owner = q.owner()
	v := &version{schemaValue: value}
	guid, isGiven := parseGUID(value.GUID)
	if !isGiven {
		guid = value.guid()
	}
	v.guid = guid
	// A GUID is an MD5 hash, and collisions of that can be constructed.
	if others := q.state.byGUID[guid]; len(others) > 0 && !others[0].equals(&value.definition) {
		return nil, reject(codeNotPermitted, "another schema has the same GUID; change any name or comment in this one")
	}
	// The printed text can be longer than the author's, and could then never be parsed again.
	if len(value.Text) > schemas.MaxBytes {
		return nil, reject(codeInvalidSchema, "Invalid schema: it has more than %d bytes when it is printed", schemas.MaxBytes)
	}
	q.records = append(q.records, newRecord(keyNoop, idsSubject, 0, ids), newRecord(keySchema, q.subject, value.Version, value))
	q.change = fmt.Sprintf("registered version %d of the subject %s, with the ID %d", value.Version, q.subject, value.ID)
	return q.respondWith(v)
}

// importVersion stores a version of another registry with its ID and its text, whether or not it is compatible.
func (q *request) importVersion(p *proposal) (any, error) {
	// Whoever chooses IDs could give a new meaning to one that clients have cached.
	if err := q.require(security.AlterConfigs, ""); err != nil {
		return nil, err
	}
	if p.ID > math.MaxInt32 {
		return nil, reject(codeInvalidSchema, "an id must be at most %d", math.MaxInt32)
	}
	value := schemaValue{Subject: q.subject, Version: p.Version, ID: p.ID, definition: p.definition}
	if p.parsed.WasSerialized {
		value.Text = p.parsed.Printed.Text
	}
	if holders := q.state.byID[p.ID]; len(holders) > 0 {
		same, err := q.findSame(p, holders[:1])
		if err != nil {
			return nil, err
		}
		if same == nil {
			return nil, reject(codeNotPermitted, "the ID %d already belongs to another schema, version %d of the subject %s",
				p.ID, holders[0].Version, holders[0].Subject)
		}
		value.definition = same.definition
	}
	for _, v := range q.state.subjects[q.subject] {
		isRepeated := v.ID == p.ID && (v.Version == p.Version || (p.Version <= 0 && !v.Deleted))
		if isRepeated {
			return q.respondWith(v)
		}
		if v.Version == p.Version {
			return nil, reject(codeNotPermitted, "version %d of the subject %s already has the ID %d", v.Version, q.subject, v.ID)
		}
	}
	if value.Version <= 0 {
		value.Version = q.nextVersion()
	}
	// The source may have higher IDs that are not imported yet, or that it has deleted for good. So the next ID jumps, as after a loss.
	return q.add(value, idMark{Highest: max(q.state.ids.Highest, p.ID), IssuedAt: new(int64(-extension.MinGap))})
}

// versionsToCheck returns those of the live versions with which the subject's level compares a new one.
func (q *request) versionsToCheck(live []*version) []*version {
	if strings.HasSuffix(level.of(q.state, q.subject), "_TRANSITIVE") || len(live) == 0 {
		return live
	}
	return live[len(live)-1:]
}

// incompatibilities compares a proposal with versions, in the directions of the subject's level. It returns the problems with the
// newest version that has any.
func (q *request) incompatibilities(p *proposal, versions []*version) (messages []string, err error) {
	var directions []schemas.Direction
	switch strings.TrimSuffix(level.of(q.state, q.subject), "_TRANSITIVE") {
	case "NONE":
		return nil, nil
	case "BACKWARD":
		directions = []schemas.Direction{schemas.Backward}
	case "FORWARD":
		directions = []schemas.Direction{schemas.Forward}
	default:
		directions = []schemas.Direction{schemas.Backward, schemas.Forward}
	}
	for _, v := range slices.Backward(versions) {
		name := fmt.Sprint("version ", v.Version)
		old, err := q.parse(&v.definition)
		if invalid, isInvalid := errors.AsType[*apiError](err); isInvalid {
			return []string{fmt.Sprintf("%s cannot be compared (%s); delete it, or use the level NONE", name, invalid.Message)}, nil
		}
		if err == nil {
			err = q.registry.parsing.acquire(q.ctx)
		}
		if err != nil {
			return nil, err
		}
		for _, direction := range directions {
			for _, problem := range schemas.Check(p.parsed, old, name, direction) {
				messages = append(messages, problem.String())
			}
		}
		q.registry.parsing.release()
		if len(messages) > 0 {
			return slices.Compact(messages), nil
		}
	}
	return nil, nil
}

func testCompatibility(q *request) (any, error) {
	p, err := q.readProposal(security.Read)
	if err != nil {
		return nil, err
	}
	live := q.state.versions(q.subject, false)
	versions := q.versionsToCheck(live)
	// The first schema of a subject is compatible, so that a check before the first deployment succeeds.
	if number, _ := q.versionNumber(); q.argument != "" && (number != latest || len(live) > 0) {
		v, err := q.findVersion(false)
		// Confluent's registry does not tell here whether it is the subject that is missing.
		if isNotFound(err) {
			return nil, reject(codeNoVersion, "Version %d not found.", number)
		}
		if err != nil {
			return nil, err
		}
		versions = []*version{v}
	}
	same, err := q.findSame(p, live)
	if err != nil {
		return nil, err
	}
	if same == nil && p.parsed.Flaw != nil {
		return nil, reject(codeInvalidSchema, "Invalid %s schema: %v", p.format(), p.parsed.Flaw)
	}
	messages, err := q.incompatibilities(p, versions)
	response := map[string]any{"is_compatible": len(messages) == 0}
	if q.flag("verbose") {
		response["messages"] = append([]string{}, messages...)
	}
	return response, err
}
