package rules

import (
	"fmt"
	"strings"
	"unicode"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
)

const raiseMemoryAdvice = "; if this use is expected, and the nodes have the memory, this command raises the limit"

// raiseMemory returns the command that sets a limit on all nodes, because coordinators and the controller move.
func raiseMemory(setting string, bytes int64) string {
	return "stele config set --all-brokers " + roundedSetting(setting, bytes)
}

// roundedSetting returns name=value for advice on a size or on milliseconds. It rounds a computed value up by at most a
// tenth, so that the value has a unit: 4d4h13m becomes 101h.
func roundedSetting(name string, value int64) string {
	units := []int64{1 << 30, 1 << 20, 1 << 10}
	if strings.HasSuffix(name, ".ms") {
		units = []int64{24 * hourMs, hourMs, minuteMs, 1000}
	}
	digits := strings.TrimRightFunc(config.ReadableValue(name, fmt.Sprint(value)), unicode.IsLetter)
	isShort := len(digits) <= 3
	for _, unit := range units {
		if value >= 10*unit && !isShort {
			return config.ReadableSetting(name, saturate.Add(value, unit-1)/unit*unit)
		}
	}
	return config.ReadableSetting(name, value)
}

// shareUsedUp reports whether the largest user is being rejected. A rejected request leaves as much of the share unused
// as it has asked for, so a hundredth of the limit counts as nothing.
func (u brokerUsage) shareUsedUp() bool {
	var shares fair.Ledger
	shares.Add("others", u.Used-u.LargestUse)
	shares.Add("largest", u.LargestUse)
	return !shares.Allows("largest", u.Limit/100, u.Limit)
}

// A growingLimit is one that clients will fill before their oldest state expires.
type growingLimit struct {
	brokerUsage
	// needed is Projected, or more if the broker has to take over from one that fails.
	needed int64
}

// checkGrowth returns the broker whose limit is outgrown by the most, if there is one. It warns days before the use
// itself is high enough for a finding.
func (s *Snapshot) checkGrowth() (worst growingLimit, found bool) {
	var growing []brokerUsage
	for _, b := range s.brokersWithStatus() {
		for _, l := range b.Status.Limits {
			if l.GrowthPerHour > 0 {
				growing = append(growing, brokerUsage{b.Broker.Broker, l})
			}
		}
	}
	for _, u := range growing {
		needed := u.Projected
		// If a broker is down already, the others have its part now, and a second failure is not planned for.
		if n := int64(len(growing)); n > 1 && len(growing) == len(s.Brokers) {
			needed += u.Projected / (n - 1)
		}
		if needed > fair.MostHeld(u.Limit) && needed > worst.needed {
			worst, found = growingLimit{u, needed}, true
		}
	}
	return worst, found
}

func (g growingLimit) finding() Finding {
	help := helpFor(g.Name)
	f := Finding{Check: LimitReached, Severity: Warning, Nodes: []int32{g.broker}}
	f.Summary = fmt.Sprintf("broker %d will reach the limit %s if another broker fails", g.broker, g.Name)
	if hours, ok := g.hoursLeft(); ok {
		f.Summary = fmt.Sprintf("broker %d will reach the limit %s in about %s", g.broker, g.Name,
			humanize.Plural(hours, "hour"))
	}
	if g.hasMainUser() {
		f.Summary += fmt.Sprintf(": %s %s has %s", g.UserKind, g.LargestUser, g.amount(g.LargestUse))
	}
	f.Evidence = []string{
		"at the limit, " + help.effect, g.describe(),
		fmt.Sprintf("the use has grown by %s in each of the last hours, and would level off at %s if that goes on",
			g.amount(g.GrowthPerHour), g.amount(g.Projected)),
	}
	if g.needed > g.Projected {
		f.Evidence = append(f.Evidence, "with its part of a failed broker's state, it would need "+g.amount(g.needed))
	}
	// With this much, the use stays below the threshold of checkLimits.
	f.Advice, f.Fix = help.free+raiseMemoryAdvice, raiseMemory(g.Name, g.needed/2*3)
	f.subject = fmt.Sprintln("growth", g.Name)
	return f
}

// hoursLeft returns when one owner would be rejected at the present growth. ok is false if the use levels off before.
func (g growingLimit) hoursLeft() (hours int, ok bool) {
	most := fair.MostHeld(g.Limit)
	return int(max(1, (most-g.Used)/g.GrowthPerHour)), g.Projected > most
}
