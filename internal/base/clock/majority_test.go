package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

const week = 7 * 24 * time.Hour

func TestTheTimeIsTheLowerMedianOfAllClocks(t *testing.T) {
	for name, c := range map[string]struct {
		own    time.Duration
		others []time.Duration
		want   time.Duration
	}{
		"a single node":              {week, nil, week},
		"this clock is ahead":        {week, []time.Duration{0, 0}, 0},
		"this clock is behind":       {-week, []time.Duration{0, 0}, 0},
		"another clock is ahead":     {0, []time.Duration{week, 0}, 0},
		"another clock is behind":    {0, []time.Duration{-week, 0}, 0},
		"the others are both wrong":  {0, []time.Duration{-week, week}, 0},
		"the later of two":           {week, []time.Duration{0}, 0},
		"the earlier of two":         {0, []time.Duration{week}, 0},
		"two of five are ahead":      {week, []time.Duration{week, 0, 0, 0}, 0},
		"an error within the margin": {Tolerance, []time.Duration{0, 0}, Tolerance},
	} {
		synctest.Test(t, func(t *testing.T) {
			var m Majority
			for id, ahead := range c.others {
				m.Observe(int32(id), time.Now().Add(ahead))
			}
			time.Sleep(time.Hour) // lint:allow virtual time; the other clocks go on without new readings
			if got := time.Until(m.Agree(time.Now().Add(c.own))); got != c.want {
				t.Errorf("%s: the agreed time is off by %v, want %v", name, got, c.want)
			}
		})
	}
}

func TestABrokerThatIsGoneDoesNotHoldTheTimeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Majority
		m.Observe(2, time.Now().Add(-week))
		m.Review(func(int32) bool { return false })
		if got := m.Agree(time.Now()); !got.Equal(time.Now()) {
			t.Errorf("after the removal of the other broker the time is %v, want %v", got, time.Now())
		}
		m.Observe(2, time.Now().Add(-week))
		time.Sleep(memory + time.Second) // lint:allow virtual time
		m.Review(func(int32) bool { return true })
		if got := m.Agree(time.Now()); !got.Equal(time.Now()) {
			t.Errorf("a day after the last reading the time is %v, want %v", got, time.Now())
		}
	})
}
