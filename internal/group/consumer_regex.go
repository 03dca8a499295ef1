package group

import (
	"context"
	"errors"
	"maps"
	"math"
	"regexp"
	"regexp/syntax"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/metadata"
)

// regexPause is how long what the regular expressions of a group matched is good for at least.
const regexPause = 10 * time.Second

// A regexRefresh is what is known of the last time that a group's regular expressions were resolved.
type regexRefresh struct {
	running bool
	at      time.Time
	topics  *metadata.Image // as of which
}

// A regexJob asks which topics the regular expressions of a group match. It is run beside the shard.
type regexJob struct {
	group       string
	regexes     []string
	mayDescribe func(topic string) bool // the client's at whose heartbeat the job was made; nil: it may all
	image       *metadata.Image
}

// A RegexResult is what the regular expressions of a group matched: the outcome of an effect's work beside the shard.
type RegexResult struct {
	group  string
	image  *metadata.Image
	topics map[string][]string
}

// maxRegexSize bounds a regular expression with its repetitions written out, and so the time that one name takes to match.
const maxRegexSize = 100_000

// beyondASCII finds what can make a class wide. The parser folds the case of such a class rune by rune, milliseconds for
// each, and no topic's name has these characters.
var beyondASCII = regexp.MustCompile(`[^\x00-\x7f]|\\x\{|\\[pP]`)

const maxBeyondASCII = 32

var errRegexTooLarge = errors.New("it is too large")

// checkRegex says what is wrong with a regular expression. It compiles nothing, so it is cheap enough for the shard.
func checkRegex(text string) error {
	if len(text) > math.MaxInt16 { // it is part of a record's key
		return errRegexTooLarge
	}
	if len(beyondASCII.FindAllStringIndex(text, maxBeyondASCII+1)) > maxBeyondASCII {
		return errRegexTooLarge
	}
	parsed, err := syntax.Parse(text, syntax.Perl)
	if err == nil && regexSize(parsed) > maxRegexSize {
		return errRegexTooLarge
	}
	return err
}

// regexSize is about how many instructions re compiles to.
func regexSize(re *syntax.Regexp) int {
	size := 1
	if re.Op == syntax.OpLiteral {
		size = len(re.Rune)
	}
	for _, sub := range re.Sub {
		size += regexSize(sub)
	}
	if re.Op == syntax.OpRepeat {
		size *= max(re.Min, re.Max, 1)
	}
	return size
}

// CompileRegex compiles a regular expression that has to match whole names. It returns an error for one that is
// invalid or too large to accept from a client.
func CompileRegex(text string) (*regexp.Regexp, error) {
	if err := checkRegex(text); err != nil {
		return nil, err
	}
	return regexp.Compile("^(?:" + text + ")$")
}

// run resolves: whole names count, and only topics of which the client may know. Expressions that are not finished when
// ctx ends are left out of the result, and so keep what they matched before.
func (j *regexJob) run(ctx context.Context) *RegexResult {
	result := &RegexResult{group: j.group, image: j.image, topics: map[string][]string{}}
	for _, text := range j.regexes {
		matched := []string{}
		if re, err := CompileRegex(text); err == nil { // it was checked before; an old version's may not be
			for name := range j.image.Topics().All() {
				if ctx.Err() != nil {
					return result
				}
				if re.MatchString(name) && (j.mayDescribe == nil || j.mayDescribe(name)) {
					matched = append(matched, name)
				}
			}
		}
		slices.Sort(matched)
		result.topics[text] = matched
	}
	return result
}

// refreshRegexes asks for the regular expressions of a group to be resolved anew, when that is due.
func (s *Shard) refreshRegexes(b *beat) {
	used := maps.Clone(b.g.byRegex)
	if b.known != nil && deref(b.known.Regex) != "" {
		add(used, *b.known.Regex, -1)
	}
	if deref(b.member.Regex) != "" {
		add(used, *b.member.Regex, 1)
	}
	soft := &s.softConsumer(b.g.id).regexes
	if len(used) == 0 || soft.running || !soft.at.IsZero() && b.now.Sub(soft.at) <= regexPause {
		return
	}
	due := soft.at.IsZero() || b.now.Sub(soft.at) > s.config.RegexRefreshInterval
	if !due && soft.topics != s.image {
		if due = topicsMade(soft.topics, s.image); !due {
			soft.topics = s.image // the next heartbeat need not look again
		}
	}
	for regex := range used {
		if _, resolved := b.g.regexes.Get(regex); !resolved {
			due = true
		}
	}
	if !due {
		return
	}
	soft.running = true
	job := &regexJob{group: b.g.id, regexes: sortedKeys(used), mayDescribe: b.client.MayDescribe, image: s.image}
	b.fx.Background = func(ctx context.Context) any { return job.run(ctx) }
}

// topicsMade says whether a topic was made between two images.
func topicsMade(before, after *metadata.Image) bool {
	if before == after {
		return false
	}
	for name, topic := range after.Topics().All() {
		if old, ok := before.Topic(name); !ok || old.ID != topic.ID {
			return true
		}
	}
	return false
}

// RegexesResolved takes over what regular expressions matched. If that changes what there is to assign, the group epoch rises.
func (s *Shard) RegexesResolved(now time.Time, result *RegexResult) Effects {
	var fx Effects
	soft := s.soft.consumers[result.group]
	if soft == nil {
		return fx
	}
	soft.regexes = regexRefresh{at: now, topics: result.image}
	g := s.replicated.consumers[result.group]
	if !g.exists() {
		return fx
	}
	changed := false
	for _, regex := range sortedKeys(result.topics) {
		if g.byRegex[regex] == 0 {
			continue
		}
		topics := result.topics[regex]
		var before []string
		if old, ok := g.regexes.Get(regex); ok {
			before = old.Topics
		}
		changed = changed || !slices.Equal(before, topics)
		fx.Append(&ConsumerRegexRecord{Group: g.id, Regex: regex, Value: &ConsumerRegexValue{Topics: topics, Version: result.image.Offset(), Timestamp: now.UnixMilli()}})
	}
	epoch, oldHash := g.groupEpoch()
	hash := s.topicsHash(g.topics(nil, result.topics))
	if changed || hash != oldHash {
		fx.Append(&ConsumerGroupRecord{Group: g.id, Value: &ConsumerGroupValue{Epoch: epoch + 1, MetadataHash: hash}})
	}
	if fx.Records != nil {
		s.onFinish(&fx, func(_ WriteID, _ time.Time, err error, _ *Effects) {
			if soft := s.soft.consumers[g.id]; err != nil && soft != nil {
				soft.regexes.topics = metadata.EmptyImage() // what was found is forgotten: look again
			}
		})
	}
	return fx
}
