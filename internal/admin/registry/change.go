package registry

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/security"
)

// This file has the handlers for deletions, compatibility levels and modes.

// Levels are the compatibility levels. The first is the default.
var Levels = []string{"BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE", "NONE"}

const modeReadWrite, modeReadOnly, modeImport = "READWRITE", "READONLY", "IMPORT"

// setting is something that the registry has, and that a subject can override.
type setting struct {
	name    string
	keyType string
	// member is its name in a record and in the response to GET.
	member                 string
	values                 []string // the default first
	codeInvalid, codeUnset int
	stored                 func(*state) map[string]settingValue
}

var (
	level = setting{
		"compatibility level", keyConfig, "compatibilityLevel", Levels, codeInvalidLevel, codeNoLevel,
		func(s *state) map[string]settingValue { return s.levels },
	}
	mode = setting{
		"mode", keyMode, "mode", []string{modeReadWrite, modeReadOnly, modeImport}, codeInvalidMode, codeNoMode,
		func(s *state) map[string]settingValue { return s.modes },
	}
)

// of returns the value that is in force for a subject.
func (t setting) of(s *state, subject string) string {
	return cmp.Or(t.stored(s)[subject].text, t.stored(s)[""].text, t.values[0])
}

func (t setting) get(q *request) (any, error) {
	if q.subject == "" {
		return map[string]string{t.member: t.of(q.state, "")}, nil
	}
	if err := q.requireUse(security.Read, q.subject); err != nil {
		return nil, err
	}
	if t.stored(q.state)[q.subject].text == "" && !q.flag("defaultToGlobal") {
		return nil, reject(t.codeUnset, "Subject '%s' does not have a %s of its own", q.subject, t.name)
	}
	return map[string]string{t.member: t.of(q.state, q.subject)}, nil
}

// read returns the value in a member of the request's body. Any other member must ask for nothing.
func (t setting) read(q *request, member string) (string, error) {
	var body map[string]any
	if err := q.decodeBody(&body); err != nil {
		return "", err
	}
	for _, name := range slices.Sorted(maps.Keys(body)) {
		if value := body[name]; name != member && value != nil && value != false && value != "" {
			return "", reject(t.codeInvalid, "Stele's registry does not support the setting %.60s", name)
		}
	}
	value, _ := body[member].(string)
	value = strings.ToUpper(value)
	if !slices.Contains(t.values, value) {
		return "", reject(t.codeInvalid, "Invalid %s. %q must be one of %s", t.name, member, strings.Join(t.values, ", "))
	}
	return value, nil
}

// authorize fails unless the client may change the setting.
func (t setting) authorize(q *request) error {
	// A mode decides who may choose IDs, which all subjects share.
	if t.keyType == keyMode {
		return q.require(security.AlterConfigs, "")
	}
	if err := q.require(security.AlterConfigs, q.subject); err != nil {
		return err
	}
	return q.checkNotReadOnly()
}

// write stores a value, unless it is stored already. An empty value removes the setting.
func (t setting) write(q *request, value string) {
	if t.stored(q.state)[q.subject].text == value {
		return
	}
	owner := "the subject " + q.subject
	if q.subject == "" {
		owner = "the schema registry"
	}
	if value == "" {
		q.records = append(q.records, newRecord(t.keyType, q.subject, 0, nil))
		q.change = fmt.Sprintf("removed the %s of %s", t.name, owner)
		return
	}
	q.records = append(q.records, newRecord(t.keyType, q.subject, 0, map[string]any{t.member: value, ownerMember: q.owner()}))
	q.change = fmt.Sprintf("set the %s of %s to %s", t.name, owner, value)
}

func (t setting) remove(q *request) (any, error) {
	if err := t.authorize(q); err != nil {
		return nil, err
	}
	if q.subject != "" && t.stored(q.state)[q.subject].text == "" {
		return nil, q.noSubject()
	}
	t.write(q, "")
	return map[string]string{t.member: t.of(q.state, q.subject)}, nil
}

func (q *request) checkNotReadOnly() error {
	// Confluent's registry also has the mode READONLY_OVERRIDE.
	if current := mode.of(q.state, q.subject); strings.HasPrefix(current, modeReadOnly) {
		return reject(codeNotPermitted, "the schema registry is in the mode %s for this request", current)
	}
	return nil
}

func putLevel(q *request) (any, error) {
	value, err := level.read(q, "compatibility")
	if err != nil {
		return nil, err
	}
	response := map[string]string{"compatibility": value}
	// KafkaJS sets the level after its first registration, with no more than a producer's permissions.
	topic := security.Resource{Type: security.Topic, Name: topicOf(q.subject)}
	mayChange := q.mayAdminister() || (topic.Name != "" && q.permits(security.AlterConfigs, topic))
	if !mayChange && q.subject != "" && value == level.of(q.state, q.subject) && q.mayUse(security.Write, q.subject) {
		return response, nil
	}
	if err := level.authorize(q); err != nil {
		return nil, err
	}
	level.write(q, value)
	return response, nil
}

func putMode(q *request) (any, error) {
	value, err := mode.read(q, "mode")
	if err == nil {
		err = mode.authorize(q)
	}
	if err != nil {
		return nil, err
	}
	if value == modeImport && mode.of(q.state, q.subject) != modeImport && !q.flag("force") {
		for subject := range q.state.subjects {
			if (q.subject == "" || subject == q.subject) && len(q.state.versions(subject, false)) > 0 {
				return nil, reject(codeNotPermitted, "the subject %s has versions; add force=true to import nevertheless", subject)
			}
		}
	}
	mode.write(q, value)
	return map[string]string{"mode": value}, nil
}

// checkDeletable fails unless the client may delete versions of the request's subject, and no other version needs them.
func (q *request) checkDeletable(versions []*version) error {
	isDeleted := func(ref reference) bool {
		_, found := findVersion(versions, ref.Version)
		return ref.Subject == q.subject && found
	}
	// The ID of a soft-deleted version still resolves, so its references must keep existing.
	for _, referrer := range q.state.referrers(isDeleted, q.flag("permanent")) {
		if !slices.Contains(versions, referrer) {
			return reject(codeReferenced, "the schema with the ID %d refers to the subject %s; delete that schema first",
				referrer.ID, q.subject)
		}
	}
	return q.checkNotReadOnly()
}

// erase deletes versions for good. The mark keeps their IDs from being issued again, even if another registry has issued them.
func (q *request) erase(versions []*version) {
	q.records = append(q.records, newRecord(keyNoop, idsSubject, 0, q.state.ids))
	for _, v := range versions {
		q.records = append(q.records, newRecord(keySchema, v.Subject, v.Version, nil))
	}
}

func deleteSubject(q *request) (any, error) {
	if err := q.require(security.Delete, q.subject); err != nil {
		return nil, err
	}
	isPermanent := q.flag("permanent")
	live, versions := q.state.versions(q.subject, false), q.state.versions(q.subject, isPermanent)
	switch {
	case len(q.state.subjects[q.subject]) == 0:
		return nil, q.noSubject()
	case isPermanent && len(live) > 0:
		return nil, reject(codeSubjectIsLive, "the subject %s must be deleted before it can be deleted permanently", q.subject)
	case !isPermanent && len(live) == 0:
		return nil, reject(codeSubjectSoftDeleted, "the subject %s is deleted already; add permanent=true to erase it", q.subject)
	}
	if err := q.checkDeletable(versions); err != nil {
		return nil, err
	}
	level.write(q, "")
	mode.write(q, "")
	q.change = "deleted the subject " + q.subject
	if isPermanent {
		q.erase(versions)
		q.change += " permanently"
	} else {
		q.records = append(q.records, newRecord(keyDeleteSubject, q.subject, 0, subjectVersion{q.subject, live[len(live)-1].Version}))
	}
	return numbersOf(versions), nil
}

func deleteVersion(q *request) (any, error) {
	if err := q.require(security.Delete, q.subject); err != nil {
		return nil, err
	}
	isPermanent := q.flag("permanent")
	number, _ := q.versionNumber() // findVersion reports the error
	v, err := q.findVersion(isPermanent || number != latest)
	switch {
	case err != nil:
		return nil, err
	case q.unconfirmed != nil && q.unconfirmed != v.Version:
		// The first attempt has deleted the latest version, and this one would delete the version before it.
		return nil, reject(codeNoVersion, "Version %v not found.", q.unconfirmed)
	case isPermanent && !v.Deleted:
		return nil, reject(codeVersionIsLive, "version %d of the subject %s must be deleted before it can be deleted permanently",
			v.Version, q.subject)
	case !isPermanent && v.Deleted:
		return nil, reject(codeVersionSoftDeleted, "version %d of the subject %s is deleted already; add permanent=true to erase it",
			v.Version, q.subject)
	}
	if err := q.checkDeletable([]*version{v}); err != nil {
		return nil, err
	}
	q.change = fmt.Sprintf("deleted version %d of the subject %s", v.Version, q.subject)
	if isPermanent {
		q.erase([]*version{v})
		q.change += " permanently"
	} else {
		q.records = append(q.records, v.softDeletion())
	}
	return v.Version, nil
}
