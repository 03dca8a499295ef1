package registry

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/schemas"
	"github.com/stelelog/stele/internal/security"
)

// This file has the handlers that only look up what is stored.

// described is the response that describes a version.
type described struct {
	Subject string `json:"subject"`
	Version int    `json:"version"`
	ID      int    `json:"id"`
	GUID    string `json:"guid"`
	definition
	Deleted bool `json:"deleted,omitempty"`
}

func (q *request) describe(v *version) (described, error) {
	d, err := q.formatted(v)
	return described{v.Subject, v.Version, v.ID, payload.FormatGUID(v.guid), d, v.Deleted}, err
}

// formatted returns a version's schema in the format that the request asks for. Python's client cannot parse the text of Protobuf.
func (q *request) formatted(v *version) (definition, error) {
	d := v.definition
	if d.Type != schemas.Protobuf || q.query.Get("format") != "serialized" {
		return d, nil
	}
	parsed, err := q.parse(&d)
	if err != nil {
		return d, err
	}
	d.Text, err = parsed.Serialized()
	return d, err
}

// readable returns one of the versions of a schema, if the client may read any of them.
func (q *request) readable(versions []*version) (*version, error) {
	if len(versions) == 0 {
		return nil, reject(codeNoSchema, "Schema %.40s not found", q.argument)
	}
	if !slices.ContainsFunc(versions, func(v *version) bool { return q.mayRead(v.Subject) }) {
		// The denial is audited with its topic. Anybody could list the topics by trying IDs, if the response named it too.
		_ = q.requireUse(security.Read, versions[0].Subject)
		return nil, reject(codeDenied, "%s needs READ on a topic that uses the schema %.40s; `stele events --kind denied` names it to an "+
			"administrator", q.client.Principal, q.argument)
	}
	return versions[0], nil
}

// versionsOfID returns the versions that have the ID in the path.
func (q *request) versionsOfID() []*version {
	id, err := strconv.Atoi(q.argument)
	if err != nil {
		return nil
	}
	return q.state.byID[id]
}

func getByID(q *request) (any, error) {
	v, err := q.readable(q.versionsOfID())
	if err != nil {
		return nil, err
	}
	return q.formatted(v)
}

func getTextByID(q *request) (any, error) {
	found, err := getByID(q)
	d, _ := found.(definition)
	return plainText(d.Text), err
}

func getByGUID(q *request) (any, error) {
	var versions []*version
	if guid, isValid := parseGUID(q.argument); isValid {
		versions = q.state.byGUID[guid]
	}
	v, err := q.readable(versions)
	if err != nil {
		return nil, err
	}
	d, err := q.formatted(v)
	return struct {
		ID   int    `json:"id"`
		GUID string `json:"guid"`
		definition
	}{v.ID, payload.FormatGUID(v.guid), d}, err
}

type subjectVersion struct {
	Subject string `json:"subject"`
	Version int    `json:"version"`
}

// usesOfID returns the versions with the ID in the path that the client may read, sorted.
func (q *request) usesOfID() (uses []subjectVersion, err error) {
	if _, err := q.readable(q.versionsOfID()); err != nil {
		return nil, err
	}
	for _, v := range q.versionsOfID() {
		if (!v.Deleted || q.flag("deleted")) && q.mayRead(v.Subject) {
			uses = append(uses, subjectVersion{v.Subject, v.Version})
		}
	}
	slices.SortFunc(uses, func(a, b subjectVersion) int { return cmp.Or(cmp.Compare(a.Subject, b.Subject), a.Version-b.Version) })
	return uses, nil
}

func listVersionsOfID(q *request) (any, error) {
	uses, err := q.usesOfID()
	return paged(q, uses), err
}

func listSubjectsOfID(q *request) (any, error) {
	uses, err := q.usesOfID()
	var subjects []string
	for _, use := range uses {
		subjects = append(subjects, use.Subject)
	}
	return paged(q, slices.Compact(subjects)), err
}

// listed returns the versions of a subject that the parameters deleted and deletedOnly select.
func (q *request) listed(subject string) []*version {
	if q.flag("deletedOnly") {
		return slices.DeleteFunc(slices.Clone(q.state.subjects[subject]), func(v *version) bool { return !v.Deleted })
	}
	return q.state.versions(subject, q.flag("deleted"))
}

// listedSubjects returns the subjects that the parameters select and the client may read, sorted.
func (q *request) listedSubjects() []string {
	// Tools ask for the subjects of all contexts with this prefix.
	prefix := strings.TrimPrefix(q.query.Get("subjectPrefix"), ":*:")
	return slices.DeleteFunc(slices.Sorted(maps.Keys(q.state.subjects)), func(subject string) bool {
		return !strings.HasPrefix(subject, prefix) || len(q.listed(subject)) == 0 || !q.mayRead(subject)
	})
}

func listSubjects(q *request) (any, error) { return paged(q, q.listedSubjects()), nil }

func listSchemas(q *request) (any, error) {
	const maxResponseBytes = 8 << 20
	var versions []*version
	for _, subject := range q.listedSubjects() {
		listed := q.listed(subject)
		if q.flag("latestOnly") {
			listed = listed[len(listed)-1:]
		}
		versions = append(versions, listed...)
	}
	page, size := []described{}, 0
	for _, v := range paged(q, versions) {
		size += v.size - bytesPerEntry
		if size > maxResponseBytes {
			return nil, reject(codeMalformed, "the response would have more than %d bytes; use offset and limit", maxResponseBytes)
		}
		page = append(page, described{v.Subject, v.Version, v.ID, payload.FormatGUID(v.guid), v.definition, v.Deleted})
	}
	return page, nil
}

func (q *request) noSubject() error {
	return reject(codeNoSubject, "Subject '%s' not found.", q.subject)
}

func numbersOf(versions []*version) (numbers []int) {
	for _, v := range versions {
		numbers = append(numbers, v.Version)
	}
	return numbers
}

func listVersions(q *request) (any, error) {
	if err := q.requireUse(security.Read, q.subject); err != nil {
		return nil, err
	}
	listed := q.listed(q.subject)
	if len(listed) == 0 {
		return nil, q.noSubject()
	}
	return paged(q, numbersOf(listed)), nil
}

// latest stands for the newest version.
const latest = -1

// versionNumber returns the version in the path, or latest.
func (q *request) versionNumber() (int, error) {
	if q.argument == "latest" {
		return latest, nil
	}
	number, err := strconv.ParseInt(q.argument, 10, 32)
	if err != nil || (number < 1 && number != latest) {
		return 0, reject(codeInvalidVersion, `the version %.40q is neither a positive number nor "latest"`, q.argument)
	}
	return int(number), nil
}

// findVersion returns the version in the path, if the client may read it.
func (q *request) findVersion(withDeleted bool) (*version, error) {
	number, err := q.versionNumber()
	if err != nil {
		return nil, err
	}
	if !q.mayReadVersion(q.subject, number) {
		return nil, q.requireUse(security.Read, q.subject)
	}
	versions := q.state.versions(q.subject, withDeleted)
	if len(versions) == 0 {
		return nil, q.noSubject()
	}
	if number == latest {
		return versions[len(versions)-1], nil
	}
	at, found := findVersion(versions, number)
	if !found {
		return nil, reject(codeNoVersion, "Version %d not found.", number)
	}
	return versions[at], nil
}

func getVersion(q *request) (any, error) {
	v, err := q.findVersion(q.flag("deleted"))
	if err != nil {
		return nil, err
	}
	return q.describe(v)
}

func getTextOfVersion(q *request) (any, error) {
	found, err := getVersion(q)
	d, _ := found.(described)
	return plainText(d.Text), err
}

func listReferrers(q *request) (any, error) {
	v, err := q.findVersion(true)
	if err != nil {
		return nil, err
	}
	var ids []int
	for _, referrer := range q.state.referrers(v.isNamedBy, false) {
		ids = append(ids, referrer.ID)
	}
	return paged(q, slices.Compact(ids)), nil
}

func (v *version) isNamedBy(ref reference) bool {
	return ref.Subject == v.Subject && ref.Version == v.Version
}
