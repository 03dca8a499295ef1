package consumer

import "time"

// epochSearch finds the leader epoch of a bare offset: the first epoch that ends at or after the offset. If epochs 3, 5
// and 8 end at 100, 200 and 300, that is 5 for the offsets 101 to 200.
//
// No API returns this epoch, so the search bisects the epochs of the log with OffsetForLeaderEpoch. The leader's
// current epoch would not do: 140@8 also passes validation in a log where epoch 6 has replaced the offsets from 100 on.
type epochSearch struct{ lowest, highest int32 }

func (s *epochSearch) middle() int32 { return s.lowest + (s.highest-s.lowest)/2 }

// seekWithEpoch is seek, but gives the position the epoch of the record before it: from the consumed records if
// possible, and otherwise by a search, during which nothing is fetched.
func (m *machine) seekWithEpoch(to Position, now time.Time) effects {
	// Record.Position has the epoch of the record at the offset, which may be the first of its epoch.
	namesConsumedRecord := to.Offset < m.pos.Offset && to.Epoch == m.history.epochBefore(to.Offset+1)
	// While the position is in doubt, the consumed epochs may be those of a log that was replaced.
	bareInValidLog := !to.Epoch.known && m.usable()
	if before, _ := m.epochAt(to.Offset); before.known && (namesConsumedRecord || bareInValidLog) {
		to.Epoch = before
	}
	eff := m.seek(to, now)
	if !to.Epoch.known {
		m.beginLookup(causeUndecided, m.config.policy)
		m.lookup.search = &epochSearch{}
	}
	return eff
}

func (m *machine) searchesEpoch() bool { return m.lookup != nil && m.lookup.search != nil }

// onSearchBounds continues the search once the log start and end are known.
func (m *machine) onSearchBounds() {
	l := m.lookup
	withinLog := l.start.value <= m.pos.Offset && m.pos.Offset <= l.end.value
	brokerHasEpochs := l.endEpoch.known && !l.cannotValidate
	if !withinLog || !brokerHasEpochs {
		m.endEpochSearch(Epoch{}) // the fetch shows whether the offset is out of range
		return
	}
	l.step = stepSearch
	*l.search = epochSearch{lowest: l.startEpoch.value, highest: l.endEpoch.value}
	m.endEpochSearchIfFound()
}

// onSearchedEpochEnd applies the end offset of the middle epoch.
func (m *machine) onSearchedEpochEnd(end int64) {
	search := m.lookup.search
	if end >= m.pos.Offset {
		search.highest = search.middle()
	} else {
		search.lowest = search.middle() + 1
	}
	m.endEpochSearchIfFound()
}

func (m *machine) endEpochSearchIfFound() {
	if search := m.lookup.search; search.lowest >= search.highest {
		m.endEpochSearch(Known(search.highest))
	}
}

func (m *machine) endEpochSearch(found Epoch) {
	m.pos.Epoch = found
	m.lookup = nil
	m.state = fetching
	m.rewind()
}
