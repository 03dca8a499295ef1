package group

import (
	"cmp"
	"slices"
)

// This file is the sticky assignor of streams groups. It assigns tasks to processes in proportion to their members, and
// then to the members of each process, because state on disk belongs to a process. Stateful tasks are balanced first,
// then all active tasks, then all tasks. Within that balance, a task stays where its state is.

// A taskAssignee is a member as the assignor sees it.
type taskAssignee struct {
	process  string
	tags     []string // its value for each of streams.rack.aware.assignment.tags
	previous taskSet  // target assignment
	stored   []task   // tasks for which it has reported state on disk
}

// A bin is a process or a member that receives tasks.
type bin struct{ weight, load int }

// A stateIndex lists the bins that have the state of each task: as an active task, as a standby task, or only on disk.
type stateIndex [3]map[task][]int

func newStateIndex() stateIndex { return stateIndex{{}, {}, {}} }

func (x stateIndex) add(bin int, m *taskAssignee) {
	for t := range m.previous {
		rank := min(t.role, standbyRole)
		x[rank][t.task] = append(x[rank][t.task], bin)
	}
	for _, t := range m.stored {
		x[2][t] = append(x[2][t], bin)
	}
}

// shares divides tasks among bins in proportion to their weights.
type shares struct {
	bins           []bin
	total, weights int
	extra          int // how many more bins may get their share rounded up
}

func newShares(bins []bin, moreTasks int) *shares {
	s := &shares{bins: bins, total: moreTasks}
	for _, b := range bins {
		s.total, s.weights = s.total+b.load, s.weights+b.weight
	}
	s.extra = s.total
	for _, b := range bins {
		s.extra -= max(b.load, s.total*b.weight/s.weights)
	}
	return s
}

// roundsUp reports whether another task takes a bin beyond its exact share.
func (s *shares) roundsUp(i int) bool { return (s.bins[i].load+1)*s.weights > s.total*s.bins[i].weight }

func (s *shares) fits(i int) bool {
	return !s.roundsUp(i) || (s.extra > 0 && s.bins[i].load*s.weights < s.total*s.bins[i].weight)
}

func (s *shares) add(i int) {
	if s.roundsUp(i) {
		s.extra--
	}
	s.bins[i].load++
}

// spread returns a bin for each task, such that the loads become proportional to the weights.
func spread(tasks []task, bins []bin, state stateIndex) []int {
	shares := newShares(bins, len(tasks))
	take := func(i int) bool {
		fits := shares.fits(i)
		if fits {
			shares.add(i)
		}
		return fits
	}
	placed := slices.Repeat([]int{-1}, len(tasks))
	for _, holders := range state {
		for i, t := range tasks {
			if placed[i] < 0 {
				if k := slices.IndexFunc(holders[t], take); k >= 0 {
					placed[i] = holders[t][k]
				}
			}
		}
	}
	// The remaining tasks go round robin, which also spreads each subtopology. A full bin leaves the queue.
	queue := make([]int, len(bins))
	for i := range queue {
		queue[i] = i
	}
	for i := range tasks {
		for ; placed[i] < 0; queue = queue[1:] {
			if take(queue[0]) {
				placed[i], queue = queue[0], append(queue, queue[0])
			}
		}
	}
	return placed
}

// A processPlan collects the tasks of one process.
type processPlan struct {
	members                      []int
	stateful, stateless, standby []task
}

// assignTasks returns the tasks of each member. Each task is active on one member, and a stateful one has standby
// replicas on up to standbys other processes.
func assignTasks(members []taskAssignee, stateful, stateless []task, standbys int) []taskSet {
	var plans []processPlan
	var bins []bin
	index, state := map[string]int{}, newStateIndex()
	for i := range members {
		p, ok := index[members[i].process]
		if !ok {
			p, index[members[i].process] = len(plans), len(plans)
			plans, bins = append(plans, processPlan{}), append(bins, bin{})
		}
		plans[p].members = append(plans[p].members, i)
		bins[p].weight++
		state.add(p, &members[i])
	}
	holders := make([][]int, len(stateful))
	for i, p := range spread(stateful, bins, state) {
		plans[p].stateful, holders[i] = append(plans[p].stateful, stateful[i]), []int{p}
	}
	for i, p := range spread(stateless, bins, state) {
		plans[p].stateless = append(plans[p].stateless, stateless[i])
	}
	standbys = min(standbys, len(plans)-1)
	placer := standbyPlacer{
		shares: newShares(bins, len(stateful)*standbys), state: state,
		tags: convert(plans, func(p processPlan) []string { return members[p.members[0]].tags }),
	}
	for replica := 1; replica <= standbys; replica++ {
		for _, onlyKeep := range []bool{true, false} {
			for i, t := range stateful {
				if len(holders[i]) > replica {
					continue
				}
				if p, keeps := placer.choose(t, holders[i]); keeps || !onlyKeep {
					plans[p].standby, holders[i] = append(plans[p].standby, t), append(holders[i], p)
					placer.add(p)
				}
			}
		}
	}
	sets := convert(members, func(taskAssignee) taskSet { return taskSet{} })
	for i := range plans {
		plans[i].divide(members, sets)
	}
	return sets
}

// divide assigns the tasks of a process to its members.
func (p *processPlan) divide(members []taskAssignee, sets []taskSet) {
	bins, state := slices.Repeat([]bin{{weight: 1}}, len(p.members)), newStateIndex()
	for i, m := range p.members {
		state.add(i, &members[m])
	}
	for _, part := range []struct {
		tasks []task
		role  taskRole
	}{{p.stateful, activeRole}, {p.stateless, activeRole}, {p.standby, standbyRole}} {
		for i, m := range spread(part.tasks, bins, state) {
			sets[p.members[m]][roleTask{part.tasks[i], part.role}] = 0
		}
	}
}

// standbyCandidates bounds the processes that are compared for one standby task, besides those that have its state.
const standbyCandidates = 32

// A standbyPlacer chooses processes for standby tasks.
type standbyPlacer struct {
	*shares
	tags  [][]string // by process
	state stateIndex
	next  int // the next process to consider
}

// choose returns the best process that is not among holders, and whether it has the task's state. It prefers, in this
// order: tag values that no holder has, a load below its share, existing state, and a low load.
func (s *standbyPlacer) choose(t task, holders []int) (best int, keeps bool) {
	best = -1
	var bestCost [3]int
	consider := func(p, rank int) {
		if slices.Contains(holders, p) {
			return
		}
		b, cost := s.bins[p], [3]int{2: rank}
		for i, value := range s.tags[p] {
			if slices.ContainsFunc(holders, func(h int) bool { return s.tags[h][i] == value }) {
				cost[0]++
			}
		}
		if !s.fits(p) {
			cost[1] = 1
		}
		if best < 0 || cmp.Or(slices.Compare(cost[:], bestCost[:]),
			cmp.Compare(b.load*s.bins[best].weight, s.bins[best].load*b.weight)) < 0 {
			best, bestCost = p, cost
		}
	}
	for rank, index := range s.state {
		for _, p := range index[t] {
			consider(p, rank)
		}
	}
	for range min(len(s.bins), standbyCandidates+len(holders)) {
		consider(s.next, len(s.state))
		s.next = (s.next + 1) % len(s.bins)
	}
	return best, bestCost[2] < len(s.state)
}
