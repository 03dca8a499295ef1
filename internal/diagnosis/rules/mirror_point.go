package rules

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func (l mirrorLink) impairedPoint() Finding {
	return Finding{
		Check: MirrorPointImpaired, Severity: Warning, Evidence: l.Point.Impairments(),
		Summary: fmt.Sprintf("the link %s has no current restore point for all its topics, so a forced promotion would "+
			"lose more, or make applications repeat input", l.Name),
		Advice: "a restore point is the consistent state at which this cluster takes over if the source is lost; fix the cause " +
			"named above, after which the link completes points again by itself; a first copy needs no action",
	}
}

func (l mirrorLink) unfinishedPromotion() Finding {
	f := Finding{
		Check: MirrorPromotionUnfinished, Severity: Critical,
		Summary: fmt.Sprintf("somebody has begun to move applications to this cluster (a forced promotion of the link %s), "+
			"and has not finished", l.Name),
		Advice: fmt.Sprintf("ask whether that person's command is still running; if not, `stele mirror promote %s --force` finishes "+
			"the move, so that applications can write here; if they are to stay at the source, `stele mirror follow` makes this "+
			"cluster a copy again", operand(l.Name)),
	}
	for _, t := range l.topics {
		if t.State == extension.MirrorPromoting {
			f.Evidence = append(f.Evidence, t.Topic+" can be neither read nor written")
		}
	}
	return f
}

// pointNotes gives the age of the link's restore point, if it has one.
func (l mirrorLink) pointNotes() []string {
	if l.Point == nil || l.Point.Time < 0 {
		return nil
	}
	return []string{fmt.Sprintf("the restore point of the link %s is %s old: if the source were lost now, this "+
		"cluster could take over from that moment; some seconds are normal, and need no action",
		l.Name, humanize.Millis(l.Point.AgeMs))}
}
