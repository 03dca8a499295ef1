package controller

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// ACL protocol codes. In every enum, 0 is UNKNOWN and 1 is ANY.
const (
	aclAny             int8 = 1
	aclPatternMatch    int8 = 2 // the pattern type MATCH, valid only in a filter
	aclResourceCluster int8 = 4
	aclMaxResource     int8 = 7 // USER
	aclMaxOperation    int8 = 15

	// ClusterResourceName is the only name of a resource of type cluster.
	ClusterResourceName = "kafka-cluster"
)

// ACLFilter selects ACLs. A nil string matches any value.
type ACLFilter struct {
	ResourceType   int8
	ResourceName   *string
	PatternType    int8
	Principal      *string
	Host           *string
	Operation      int8
	PermissionType int8
}

// Unknown reports whether any enum field is UNKNOWN, which is invalid in a request.
func (f ACLFilter) Unknown() bool {
	return f.ResourceType == 0 || f.PatternType == 0 || f.Operation == 0 || f.PermissionType == 0
}

// matches reports whether f selects r. Names match exactly, except that the pattern type MATCH also selects wildcard
// and prefixed ACLs (KIP-290).
func (f ACLFilter) matches(r *metadata.AccessControlEntryRecord) bool {
	textMatches := func(wanted *string, text string) bool { return wanted == nil || *wanted == text }
	codeMatches := func(wanted, has int8) bool { return wanted == aclAny || wanted == has }
	entryMatches := textMatches(f.Principal, r.Principal) && textMatches(f.Host, r.Host) &&
		codeMatches(f.Operation, r.Operation) && codeMatches(f.PermissionType, r.PermissionType)
	if !entryMatches || !codeMatches(f.ResourceType, r.ResourceType) {
		return false
	}
	if f.PatternType != aclPatternMatch {
		// The filter asks for ACLs as they were written, so "*" and prefixes have no special meaning.
		return codeMatches(f.PatternType, r.PatternType) && textMatches(f.ResourceName, r.ResourceName)
	}
	// MATCH asks which ACLs the authorizer would apply to the named resource, or to any if there is no name.
	if f.ResourceName == nil {
		return true
	}
	if r.PatternType == metadata.ACLPrefixed {
		// A prefixed ACL applies to every name that starts with its own.
		return strings.HasPrefix(*f.ResourceName, r.ResourceName)
	}
	return r.ResourceName == *f.ResourceName || r.ResourceName == "*"
}

// CreateACLsReply holds the CreateAcls results in request order; nil means success.
type CreateACLsReply struct{ Errs []*Error }

// CreateACLs stores ACLs for the authorizer to enforce. A duplicate succeeds without writing a record.
func (c *Controller) CreateACLs(at At, req *kmsg.CreateACLsRequest) Result {
	o := c.begin(at)
	known := o.img.ACLIndex()
	var reply CreateACLsReply
	var recs []metadata.Record
	for i := range req.Creations {
		rec, err := o.newACL(&req.Creations[i])
		if err == nil && !known.Contains(rec) {
			err = o.checkNotStandby(rec.Principal)
		}
		reply.Errs = append(reply.Errs, err)
		if err != nil || known.Contains(rec) {
			continue
		}
		rec.ID = c.newACLID()
		known = known.With(rec) // a request may name the same ACL twice
		recs = append(recs, rec)
		if len(recs) > MaxRecordsPerRequest {
			return failed(errTooManyRecords)
		}
	}
	o.add(recs...)
	return o.boundedResult(reply)
}

// newACLID returns a random ID that no stored ACL has.
func (c *Controller) newACLID() kafka.UUID {
	for {
		id := kafka.NewUUID(randomBytes{c.opt.Rand})
		if _, taken := c.img.ACLs().Get(id); !taken {
			return id
		}
	}
}

// newACL validates one creation and returns its record, without an ID.
func (o *op) newACL(a *kmsg.CreateACLsRequestCreation) (*metadata.AccessControlEntryRecord, *Error) {
	rec := &metadata.AccessControlEntryRecord{
		ResourceType: int8(a.ResourceType), ResourceName: a.ResourceName, PatternType: int8(a.ResourcePatternType),
		Principal: a.Principal, Host: a.Host, Operation: int8(a.Operation), PermissionType: int8(a.PermissionType),
	}
	// A stored ACL must be concrete: the codes UNKNOWN, ANY and MATCH could never apply to a request.
	switch {
	case rec.ResourceType == aclResourceCluster && rec.ResourceName != ClusterResourceName:
		return nil, errorf(ErrInvalidRequest, "The only valid name for the CLUSTER resource is %s", ClusterResourceName)
	case rec.ResourceName == "":
		return nil, errorf(ErrInvalidRequest, "Invalid empty resource name")
	case rec.ResourceType <= aclAny || rec.ResourceType > aclMaxResource:
		return nil, errorf(ErrInvalidRequest, "Invalid resourceType %s", anyOrUnknown(rec.ResourceType))
	case rec.PatternType != metadata.ACLLiteral && rec.PatternType != metadata.ACLPrefixed:
		return nil, errorf(ErrInvalidRequest, "Invalid patternType %s", anyOrUnknown(rec.PatternType))
	case !strings.Contains(rec.Principal, ":"):
		return nil,
			errorf(ErrInvalidRequest, "Could not parse principal from `%s` (no colon is present separating the principal type from the principal name)",
				rec.Principal)
	case rec.Host == "":
		return nil, errorf(ErrInvalidRequest, "Host pattern cannot be null or empty")
	case rec.Operation <= aclAny || rec.Operation > aclMaxOperation:
		return nil, errorf(ErrInvalidRequest, "Invalid operation %s", anyOrUnknown(rec.Operation))
	case rec.PermissionType != metadata.ACLDeny && rec.PermissionType != metadata.ACLAllow:
		return nil, errorf(ErrInvalidRequest, "Invalid permissionType %s", anyOrUnknown(rec.PermissionType))
	}
	return rec, o.checkACLHost(rec.Host)
}

// anyOrUnknown returns the name of a code that is invalid in a stored ACL.
func anyOrUnknown(code int8) string {
	switch code {
	case aclAny:
		return "ANY"
	case aclPatternMatch:
		return "MATCH"
	}
	return "UNKNOWN"
}

// checkACLHost validates a host in CIDR notation. Other hosts are accepted as is.
func (o *op) checkACLHost(host string) *Error {
	address, bits, isRange := strings.Cut(host, "/")
	if !isRange {
		return nil
	}
	if o.img.MetadataVersion() < metadata.LevelCIDR {
		// An older broker would compare the range with client addresses as text, so a DENY would never apply.
		return errorf(ErrUnsupportedVersion, "CIDR hosts in ACLs require metadata.version %d", metadata.LevelCIDR)
	}
	ip, err := netip.ParseAddr(address)
	if err != nil || ip.Zone() != "" {
		return errorf(ErrInvalidRequest, "Invalid CIDR notation '%s': Could not parse [%s]", host, host)
	}
	n, err := strconv.ParseUint(bits, 10, 16)
	if err != nil {
		return errorf(ErrInvalidRequest, "Invalid CIDR notation '%s': Could not parse [%s]", host, host)
	}
	if n > uint64(ip.BitLen()) {
		return errorf(ErrInvalidRequest, "Invalid CIDR notation '%s': Value [%d] not in range [0,%d]", host, n,
			ip.BitLen())
	}
	return nil
}

// DescribeACLs returns the matching ACLs, sorted by resource, principal, host, operation and permission. The caller
// must not modify them.
func DescribeACLs(image *metadata.Image, filter ACLFilter) []*metadata.AccessControlEntryRecord {
	var out []*metadata.AccessControlEntryRecord
	collect := func(rec *metadata.AccessControlEntryRecord) {
		if filter.matches(rec) {
			out = append(out, rec)
		}
	}
	// Tools delete ACLs with one exact filter each. A full scan per filter would stall the controller.
	if filter.Principal != nil && filter.ResourceType != aclAny {
		// The index is by principal and resource type, so it needs both.
		for rec := range image.ACLIndex().OfPrincipal(*filter.Principal, filter.ResourceType) {
			collect(rec)
		}
	} else {
		for _, rec := range image.ACLs().All() {
			collect(rec)
		}
	}
	slices.SortFunc(out, func(a, b *metadata.AccessControlEntryRecord) int {
		return cmp.Or(cmp.Compare(a.ResourceType, b.ResourceType), strings.Compare(a.ResourceName, b.ResourceName),
			cmp.Compare(a.PatternType, b.PatternType),
			strings.Compare(a.Principal, b.Principal), strings.Compare(a.Host, b.Host),
			cmp.Compare(a.Operation, b.Operation), cmp.Compare(a.PermissionType, b.PermissionType))
	})
	return out
}

// DeleteACLsReply holds the ACLs that each filter matched, in request order.
type DeleteACLsReply struct {
	Matched [][]*metadata.AccessControlEntryRecord
}

// DeleteACLs removes the ACLs that match any filter. An ACL is removed once but reported for every matching filter.
func (c *Controller) DeleteACLs(at At, req *kmsg.DeleteACLsRequest) Result {
	o := c.begin(at)
	var reply DeleteACLsReply
	removed, matches := map[kafka.UUID]bool{}, 0
	var recs []metadata.Record
	for i := range req.Filters {
		f := &req.Filters[i]
		filter := ACLFilter{
			int8(f.ResourceType), f.ResourceName, int8(f.ResourcePatternType), f.Principal, f.Host, int8(f.Operation),
			int8(f.PermissionType),
		}
		matched := DescribeACLs(o.img, filter)
		// An ACL counts once per matching filter, because the response repeats it.
		matches += len(matched)
		if matches > MaxRecordsPerRequest {
			return failed(errorf(ErrInvalidRequest,
				"the filters match more than %d rules: delete fewer at a time", MaxRecordsPerRequest))
		}
		for _, rec := range matched {
			if removed[rec.ID] {
				continue // an earlier filter matched it
			}
			if err := o.checkNotCopied(rec); err != nil {
				return failed(err)
			}
			removed[rec.ID] = true
			recs = append(recs, &metadata.RemoveAccessControlEntryRecord{ID: rec.ID})
		}
		reply.Matched = append(reply.Matched, matched)
	}
	o.add(recs...)
	return o.atomicResult(reply)
}
