package balance

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
)

// Counts is the number of replicas on a broker, and how many of them are preferred leaders.
type Counts struct{ Replicas, Leaders int }

// Host is a broker that may get replicas of new partitions.
type Host struct {
	ID int32
	// Rack is empty for a broker that shares a rack with no other.
	Rack string
	// Down hosts get no leaders, and followers only if the replication factor or the racks require it.
	Down bool
	// Topic counts the existing partitions of the topic that gets the new ones. Cluster counts those of all topics.
	Topic, Cluster Counts
}

// Place returns the replicas of new partitions of one topic, each with the preferred leader first. It minimizes the
// terms by which [Plan] judges racks and counts, as far as that is possible without a change to an existing partition.
//
// There must be at least factor hosts, of which at least one is not down. random decides between equally good choices.
// The cost does not depend on the number of existing partitions.
func Place(hosts []Host, partitions, factor int, random *rand.Rand) [][]int32 {
	pl := newPlacer(hosts, random)
	// All leaders come first. Otherwise followers could use up the share of a broker that has yet to get a leader.
	placed := make([]newPartition, partitions)
	for i := range placed {
		placed[i].leader = pl.takeLeader()
	}
	for i := range placed {
		pl.addFollowers(&placed[i], factor-1)
	}
	pl.evenFollowers()
	replicas := make([][]int32, partitions)
	for i := range placed {
		replicas[i] = placed[i].replicas(random)
	}
	return replicas
}

type placer struct {
	hosts  []*host // in a random order
	racks  []*rack
	random *rand.Rand
	ties   []*host // reused by bestFollower
}

// rack groups the hosts with the same Host.Rack, also if that is empty.
type rack struct {
	// fewest is the lowest number of replicas among the hosts that are not down. takeLeader sets it.
	fewest int
	// marked is the number of marked hosts.
	marked int
}

// host is a Host whose counts include the new replicas.
type host struct {
	Host
	follows []*newPartition
	rack    *rack
	// marked is set while a follower is sought for a partition that has a replica on this host. With the marks, the time
	// to judge a host does not grow with the replication factor.
	marked bool
	// settled is set once no chain of followers that includes the host can make the counts more even.
	settled bool
}

type newPartition struct {
	leader    *host
	followers []*host
}

func newPlacer(hosts []Host, random *rand.Rand) *placer {
	pl := &placer{random: random}
	racks := map[string]*rack{}
	for _, at := range random.Perm(len(hosts)) {
		name := hosts[at].Rack
		if racks[name] == nil {
			racks[name] = &rack{}
			pl.racks = append(pl.racks, racks[name])
		}
		pl.hosts = append(pl.hosts, &host{Host: hosts[at], rack: racks[name]})
	}
	return pl
}

// takeLeader returns the host that leads the next partition, and counts that replica.
func (pl *placer) takeLeader() (best *host) {
	for _, r := range pl.racks {
		r.fewest = math.MaxInt
	}
	for _, h := range pl.hosts {
		if !h.Down {
			h.rack.fewest = min(h.rack.fewest, h.Cluster.Replicas)
		}
	}
	for _, h := range pl.hosts {
		if !h.Down && (best == nil || compareAsLeaders(h, best) < 0) {
			best = h
		}
	}
	best.Topic.Leaders++
	best.Cluster.Leaders++
	best.addReplicas(+1)
	return best
}

// compareAsLeaders is negative if a should lead before b. The surplus comes before the total, because the brokers of a
// small rack always have more replicas than those of a large rack.
func compareAsLeaders(a, b *host) int {
	return cmp.Or(a.Topic.Leaders-b.Topic.Leaders, a.Topic.Replicas-b.Topic.Replicas, a.Cluster.Leaders-b.Cluster.Leaders,
		a.surplus()-b.surplus(), a.Cluster.Replicas-b.Cluster.Replicas)
}

// surplus returns how many more replicas h has than the emptiest host of its rack.
func (h *host) surplus() int { return h.Cluster.Replicas - h.rack.fewest }

// compareAsFollowers is negative if a should follow before b. Of two hosts with equally many replicas, the one with fewer
// leaders comes last: it gets the leader of a later topic, and needs room for that replica.
func compareAsFollowers(a, b *Host) int {
	return cmp.Or(a.Topic.Replicas-b.Topic.Replicas, a.Cluster.Replicas-b.Cluster.Replicas,
		b.Cluster.Leaders-a.Cluster.Leaders, b.Topic.Leaders-a.Topic.Leaders)
}

func (pl *placer) addFollowers(p *newPartition, count int) {
	p.mark(true)
	for range count {
		h := pl.bestFollower()
		h.follow(p)
		h.mark(true)
	}
	p.mark(false)
}

// bestFollower returns a host for another replica of the marked partition. The cluster's totals are left to
// evenFollowers. Here they would put the hosts into a fixed order, so that a leader would always get the same followers,
// and overload them when it fails.
func (pl *placer) bestFollower() *host {
	ties := pl.ties[:0]
	lowestRisk := 0
	for _, h := range pl.hosts {
		if h.marked {
			continue
		}
		risk := h.risk()
		order := -1
		if len(ties) > 0 {
			order = cmp.Or(risk-lowestRisk, h.Topic.Replicas-ties[0].Topic.Replicas)
		}
		if order < 0 {
			ties, lowestRisk = ties[:0], risk
		}
		if order <= 0 {
			ties = append(ties, h)
		}
	}
	pl.ties = ties
	return ties[pl.random.IntN(len(ties))]
}

// evenFollowers passes new followers from fuller hosts to emptier ones, until no more can be passed.
func (pl *placer) evenFollowers() {
	for {
		var fullest *host
		for _, h := range pl.hosts {
			canGive := !h.settled && len(h.follows) > 0
			if canGive && (fullest == nil || compareAsFollowers(&h.Host, &fullest.Host) > 0) {
				fullest = h
			}
		}
		if fullest == nil {
			return
		}
		pl.passFollower(fullest)
	}
}

// passFollower takes a follower from start and gives one to an emptier host. If that host can take none of start's
// partitions, each host of a chain between the two takes one follower and passes another on. If there is no chain, all
// hosts that the search has reached are settled, because start is the fullest of them.
func (pl *placer) passFollower(start *host) {
	relieved := start.Host
	relieved.addReplicas(-1)
	unreached := slices.DeleteFunc(slices.Clone(pl.hosts), func(h *host) bool { return h.settled || h == start })
	reached := []*link{{to: start}}
	best := reached[0]
	for next := 0; next < len(reached); next++ {
		var links []*link
		links, unreached = reached[next].extend(unreached)
		for _, l := range links {
			if compareAsFollowers(&l.to.Host, &best.to.Host) < 0 {
				best = l
			}
		}
		if compareAsFollowers(&best.to.Host, &relieved) < 0 {
			for l := best; l.previous != nil; l = l.previous {
				l.previous.to.unfollow(l.partition)
				l.to.follow(l.partition)
			}
			return
		}
		reached = append(reached, links...)
	}
	for _, l := range reached {
		l.to.settled = true
	}
}

// link is a step of a chain: a host takes a follower from the host of the previous link. The first link has only a host.
type link struct {
	to        *host
	partition *newPartition
	previous  *link
}

// extend returns a link to each candidate that can take a follower from the host of l without a higher risk, and the
// other candidates. It overwrites candidates.
func (l *link) extend(candidates []*host) (links []*link, others []*host) {
	from := l.to
	for _, p := range from.follows {
		p.mark(true)
		from.mark(false)
		remaining := candidates[:0]
		for _, to := range candidates {
			if !to.marked && to.risk() <= from.risk() {
				links = append(links, &link{to: to, partition: p, previous: l})
			} else {
				remaining = append(remaining, to)
			}
		}
		candidates = remaining
		p.mark(false)
	}
	return links, candidates
}

func (h *Host) addReplicas(n int) {
	h.Topic.Replicas += n
	h.Cluster.Replicas += n
}

func (h *host) follow(p *newPartition) {
	h.addReplicas(+1)
	h.follows = append(h.follows, p)
	p.followers = append(p.followers, h)
}

func (h *host) unfollow(p *newPartition) {
	h.addReplicas(-1)
	h.follows = slices.DeleteFunc(h.follows, func(other *newPartition) bool { return other == p })
	p.followers = slices.DeleteFunc(p.followers, func(other *host) bool { return other == h })
}

// mark sets or clears the marks of all hosts of p.
func (p *newPartition) mark(marked bool) {
	p.leader.mark(marked)
	for _, h := range p.followers {
		h.mark(marked)
	}
}

func (h *host) mark(marked bool) {
	if h.marked {
		h.rack.marked--
	}
	if marked {
		h.rack.marked++
	}
	h.marked = marked
}

// A shared rack weighs more than a host that is down, because the host is expected back, while the placement stays.
const (
	riskOfDownHost = 1
	riskOfRackMate = 2
)

// risk rates what a follower of the marked partition on h would cost in availability.
func (h *host) risk() (risk int) {
	if h.Down {
		risk += riskOfDownHost
	}
	if h.Rack != "" {
		risk += h.rack.marked * riskOfRackMate
	}
	return risk
}

// replicas returns the leader and the followers. The first follower takes over when the leader fails, so their order is
// random, with those that are down last.
func (p *newPartition) replicas(random *rand.Rand) []int32 {
	ids := append(make([]int32, 0, 1+len(p.followers)), p.leader.ID)
	var down []int32
	for _, at := range random.Perm(len(p.followers)) {
		if h := p.followers[at]; h.Down {
			down = append(down, h.ID)
		} else {
			ids = append(ids, h.ID)
		}
	}
	return append(ids, down...)
}
