package extension

import (
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/stelelog/stele/internal/base/fair"
)

// SharedMemory returns the usage of a limit of that many bytes, which the owners in shares divide among them. It names
// no user if most is held by state without a known owner, such as that written by Apache Kafka.
func SharedMemory(name string, shares *fair.Ledger, limit int64) LimitUsage {
	usage := LimitUsage{Name: name, Unit: UnitBytes, WhenFull: Rejects, Used: shares.Used(), Limit: limit}
	return usage.WithOwner(shares.Largest())
}

// WithOwner returns u with an owner, which takes the given amount, as its largest user. An empty owner changes nothing.
func (u LimitUsage) WithOwner(owner fair.Owner, use int64) LimitUsage {
	if owner == "" {
		return u
	}
	u.LargestUser, u.UserKind, u.LargestUse = string(owner), PrincipalUser, use
	if owner.IsHost() {
		u.UserKind = HostUser
	}
	return u
}

// Purge asks a broker to remove the idle transactional ids and the empty groups of an owner that it coordinates.
type Purge struct {
	// Owner is a principal such as User:ann, or the IP address of clients that have not authenticated.
	Owner string `json:"owner"`
	// DryRun only counts what would be removed.
	DryRun bool `json:"dryRun,omitempty"`
	PurgeSelection
}

// PurgeSelection narrows a Purge. The zero value selects everything. Any other selects no delegation token.
type PurgeSelection struct {
	// Match is a pattern for the whole group id or transactional id, in which * stands for any text.
	Match string `json:"match,omitempty"`
	// IdleMs selects only what is known to have been unused for this long. That excludes group settings.
	IdleMs int64 `json:"idleMs,omitempty"`
}

// SelectsAll reports whether s is the zero value.
func (s PurgeSelection) SelectsAll() bool { return s == PurgeSelection{} }

// IsIdle reports whether IdleMs selects something that was last used at lastUse, in Unix ms.
func (s PurgeSelection) IsIdle(now time.Time, lastUse int64) bool {
	return s.IdleMs == 0 || now.UnixMilli()-lastUse >= s.IdleMs
}

// Matches reports whether Match selects a name. Unlike in path.Match, slashes and brackets are ordinary characters.
func (s PurgeSelection) Matches(name string) bool {
	prefix, pattern, hasStar := strings.Cut(s.Match, "*")
	if !hasStar {
		return s.Match == "" || s.Match == name
	}
	rest, matches := strings.CutPrefix(name, prefix)
	for matches {
		var literal string
		literal, pattern, hasStar = strings.Cut(pattern, "*")
		if !hasStar {
			return strings.HasSuffix(rest, literal)
		}
		_, rest, matches = strings.Cut(rest, literal)
	}
	return false
}

// NamePatterns counts names by a pattern for PurgeSelection.Match. Thousands of generated names become one entry, such
// as job-*, so that the few other names among them stand out.
type NamePatterns map[string]MatchingNames

// MatchingNames describes the names that have one pattern.
type MatchingNames struct {
	Count int `json:"count"`
	// Examples has the first three names in sorted order. A name of more than 100 bytes is cut, and ends in "...".
	Examples []string `json:"examples"`
}

const (
	// OtherNames is the key of the names for whose patterns there was no room.
	OtherNames = ""

	maxNamePatterns  = 200
	maxPatternLength = 100
	maxExamples      = 3
)

// AddName counts a name. Each word of it that looks generated becomes a *.
func (p NamePatterns) AddName(name string) {
	isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	var pattern strings.Builder
	rest := name[:min(len(name), maxPatternLength)]
	for word := range strings.FieldsFuncSeq(rest, isSeparator) {
		var separators string
		separators, rest, _ = strings.Cut(rest, word)
		pattern.WriteString(separators)
		pattern.WriteString(wordPattern(word))
	}
	pattern.WriteString(rest)
	example := name
	if len(name) > maxPatternLength {
		example = name[:maxPatternLength] + "..."
		if !strings.HasSuffix(pattern.String(), "*") {
			pattern.WriteString("*")
		}
	}
	p.add(pattern.String(), MatchingNames{Count: 1, Examples: []string{example}})
}

// wordPattern returns * for a part of a UUID, job* for job17, and a word without digits as it is.
func wordPattern(word string) string {
	isHexadecimal := len(word) >= 4 && strings.Trim(word, "0123456789abcdefABCDEF") == ""
	if isHexadecimal {
		return "*"
	}
	if digit := strings.IndexFunc(word, unicode.IsDigit); digit >= 0 {
		return word[:digit] + "*"
	}
	return word
}

// Merge adds the counts and examples of other.
func (p NamePatterns) Merge(other NamePatterns) {
	for _, pattern := range slices.Sorted(maps.Keys(other)) {
		p.add(pattern, other[pattern])
	}
}

func (p NamePatterns) add(pattern string, names MatchingNames) {
	if p[pattern].Count == 0 && len(p) >= maxNamePatterns {
		pattern = OtherNames
	}
	examples := slices.Concat(p[pattern].Examples, names.Examples)
	slices.Sort(examples)
	examples = examples[:min(len(examples), maxExamples)]
	p[pattern] = MatchingNames{Count: p[pattern].Count + names.Count, Examples: examples}
}

// Purged is a broker's result of a Purge.
type Purged struct {
	// ErrorCode is a code of Kafka's protocol. The counts then cover what was done before the error.
	ErrorCode int16 `json:"errorCode,omitempty"`
	// TransactionalIDs and Groups were removed. OpenTransactions and GroupsWithMembers were kept.
	TransactionalIDs  int `json:"transactionalIds"`
	Groups            int `json:"groups"`
	OpenTransactions  int `json:"openTransactions"`
	GroupsWithMembers int `json:"groupsWithMembers"`
	// More is set if the broker stopped to respond in time. The request should be repeated.
	More bool `json:"more,omitempty"`
	// TransactionCoverage and GroupCoverage are set in a response without More or an error, except by release 0.1.0.
	TransactionCoverage *Coverage `json:"transactionCoverage,omitempty"`
	GroupCoverage       *Coverage `json:"groupCoverage,omitempty"`

	// ConfiguredGroups and Tokens count the owner's groups with settings, and its delegation tokens, in the whole
	// cluster. The broker does not remove them: the client does, with the usual requests to the controller.
	ConfiguredGroups int `json:"configuredGroups"`
	Tokens           int `json:"tokens"`
	// ConfiguredGroupIDs names the first of ConfiguredGroups. They are bytes, because an id need not be valid UTF-8.
	ConfiguredGroupIDs [][]byte `json:"configuredGroupIds,omitempty"`

	// In a dry run, these have the names of TransactionalIDs, Groups and ConfiguredGroups.
	TransactionalIDNames NamePatterns `json:"transactionalIdNames,omitempty"`
	GroupNames           NamePatterns `json:"groupNames,omitempty"`
	ConfiguredGroupNames NamePatterns `json:"configuredGroupNames,omitempty"`
}
