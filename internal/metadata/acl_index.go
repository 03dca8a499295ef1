package metadata

import (
	"encoding/binary"
	"iter"
	"net/netip"
	"slices"
	"strings"
)

// Codes of AccessControlEntryRecord, as in the protocol.
const (
	ACLLiteral  int8 = 3 // PatternType
	ACLPrefixed int8 = 4
	ACLDeny     int8 = 2 // PermissionType
	ACLAllow    int8 = 3
)

// ACLWildcard matches any literal resource name, host or user name.
const ACLWildcard = "*"

// ACLIndex finds ACLs in a time that the lengths of the names and the address bound, whatever their number. It is
// immutable and part of an Image, so the ACL changes of a batch become visible together. The zero value is empty.
//
// The wildcard resource is stored as the empty prefix, and a host as the bits of its network prefix. Every kind of
// match is thus a prefix match.
type ACLIndex struct {
	entries  *trie[*hostTrie]    // by resource type, principal and resource name
	patterns *trie[patternCount] // by resource type and resource name
}

// hostTrie holds the ACLs of one principal and resource name, by host.
type hostTrie = trie[[]*AccessControlEntryRecord]

// patternCount counts the ACLs with one resource name: all of them, and those that also match longer names.
type patternCount struct{ all, prefixes int }

// keyBuffer is the size of a key that needs no allocation: a topic name and a long distinguished name fit.
const keyBuffer = 512

// ACLIndex returns the index of the image's ACLs.
func (i *Image) ACLIndex() ACLIndex { return i.aclIndex }

// With returns an index that also has r. The caller must not modify r afterwards.
func (x ACLIndex) With(r *AccessControlEntryRecord) ACLIndex {
	return x.change(r, 1, func(list []*AccessControlEntryRecord) []*AccessControlEntryRecord {
		return append(slices.Clip(list), r)
	})
}

// without returns an index without r, which must be a pointer that was passed to With.
func (x ACLIndex) without(r *AccessControlEntryRecord) ACLIndex {
	return x.change(r, -1, func(list []*AccessControlEntryRecord) []*AccessControlEntryRecord {
		i := slices.Index(list, r)
		return slices.Concat(list[:i], list[i+1:])
	})
}

func (x ACLIndex) change(
	r *AccessControlEntryRecord, added int, edit func([]*AccessControlEntryRecord) []*AccessControlEntryRecord,
) ACLIndex {
	x.entries = x.entries.update(string(entryKey(r)), func(hosts *hostTrie) (*hostTrie, bool) {
		hosts = hosts.update(string(hostKey(r.Host)),
			func(list []*AccessControlEntryRecord) ([]*AccessControlEntryRecord, bool) {
				list = edit(list)
				return list, len(list) > 0
			})
		return hosts, hosts != nil
	})
	key := append([]byte{byte(r.ResourceType)}, r.indexedName()...)
	x.patterns = x.patterns.update(string(key), func(n patternCount) (patternCount, bool) {
		n.all += added
		if r.matchesLongerNames() {
			n.prefixes += added
		}
		return n, n.all > 0
	})
	return x
}

// Matching calls visit with each ACL of exactly the principal principalType:principalName whose resource pattern
// matches the resource and whose host matches client. It does not allocate.
func (x ACLIndex) Matching(
	principalType, principalName string, client netip.Addr, resourceType int8, resourceName string,
	visit func(*AccessControlEntryRecord),
) {
	var buffer [keyBuffer]byte
	key := append(appendPrincipalKey(buffer[:0], resourceType, principalType, principalName), resourceName...)
	x.entries.visitPrefixes(key, func(hosts *hostTrie, exact bool) {
		var bits [1 + 128]byte
		address := bits[:0]
		if hosts.label != "" || len(hosts.children) > 0 { // not only the wildcard host
			address = appendAddressKey(address, client)
		}
		hosts.visitPrefixes(address, func(list []*AccessControlEntryRecord, _ bool) {
			for _, r := range list {
				if exact || r.matchesLongerNames() {
					visit(r)
				}
			}
		})
	})
}

// Covers reports whether any ACL, of any principal, has a resource pattern that matches the resource.
func (x ACLIndex) Covers(resourceType int8, resourceName string) (covered bool) {
	var buffer [keyBuffer]byte
	key := append(append(buffer[:0], byte(resourceType)), resourceName...)
	x.patterns.visitPrefixes(key, func(n patternCount, exact bool) { covered = covered || exact || n.prefixes > 0 })
	return covered
}

// OfPrincipal yields the ACLs of exactly one principal on one resource type, in no particular order.
func (x ACLIndex) OfPrincipal(principal string, resourceType int8) iter.Seq[*AccessControlEntryRecord] {
	kind, name, _ := strings.Cut(principal, ":")
	return func(yield func(*AccessControlEntryRecord) bool) {
		x.entries.visitUnder(string(appendPrincipalKey(nil, resourceType, kind, name)), func(hosts *hostTrie) bool {
			return hosts.visitUnder("", func(list []*AccessControlEntryRecord) bool {
				return !slices.ContainsFunc(list, func(r *AccessControlEntryRecord) bool { return !yield(r) })
			})
		})
	}
}

// Contains reports whether the index has an ACL that equals r in all fields but the ID.
func (x ACLIndex) Contains(r *AccessControlEntryRecord) (found bool) {
	same := func(other *AccessControlEntryRecord) bool {
		return other.ResourceType == r.ResourceType && other.ResourceName == r.ResourceName &&
			other.PatternType == r.PatternType && other.Principal == r.Principal && other.Host == r.Host &&
			other.Operation == r.Operation && other.PermissionType == r.PermissionType
	}
	x.entries.visitPrefixes(entryKey(r), func(hosts *hostTrie, _ bool) {
		hosts.visitPrefixes(hostKey(r.Host), func(list []*AccessControlEntryRecord, _ bool) {
			found = found || slices.ContainsFunc(list, same)
		})
	})
	return found
}

func (r *AccessControlEntryRecord) isWildcard() bool {
	return r.PatternType == ACLLiteral && r.ResourceName == ACLWildcard
}

func (r *AccessControlEntryRecord) matchesLongerNames() bool {
	return r.PatternType == ACLPrefixed || r.isWildcard()
}

func (r *AccessControlEntryRecord) indexedName() string {
	if r.isWildcard() {
		return ""
	}
	return r.ResourceName
}

func entryKey(r *AccessControlEntryRecord) []byte {
	kind, name, _ := strings.Cut(r.Principal, ":")
	return append(appendPrincipalKey(nil, r.ResourceType, kind, name), r.indexedName()...)
}

// appendPrincipalKey appends the part of a key before the resource name. It includes the principal's length, so that no
// principal's key is a prefix of another's.
func appendPrincipalKey(key []byte, resourceType int8, kind, name string) []byte {
	key = binary.AppendUvarint(append(key, byte(resourceType)), uint64(len(kind)+len(name)))
	return append(append(append(key, kind...), ':'), name...)
}

// hostKey returns the key of an ACL's host: the wildcard, an IP address or a CIDR range. Any other text, such as a host
// name, gets a key that matches no address.
func hostKey(host string) []byte {
	if host == ACLWildcard {
		return nil
	}
	if address, err := netip.ParseAddr(host); err == nil {
		return appendAddressKey(nil, address)
	}
	if network, err := netip.ParsePrefix(host); err == nil {
		key := appendAddressKey(nil, network.Addr())
		if hostBits := network.Addr().BitLen() - network.Bits(); hostBits < len(key) {
			return key[:len(key)-hostBits]
		}
	}
	return append([]byte{'?'}, host...)
}

// appendAddressKey appends the address family and then one byte for each bit. An IPv4-mapped address counts as IPv4.
func appendAddressKey(key []byte, address netip.Addr) []byte {
	address = address.Unmap()
	bytes := address.As16()
	key = append(key, byte(address.BitLen()))
	for _, b := range bytes[len(bytes)-address.BitLen()/8:] {
		key = append(key, b>>7, b>>6&1, b>>5&1, b>>4&1, b>>3&1, b>>2&1, b>>1&1, b&1)
	}
	return key
}
