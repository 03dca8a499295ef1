package events

// Reasons of Mirror.
const (
	MirrorLinkCreated        Reason = "mirror-link-created"
	MirrorLinkChanged        Reason = "mirror-link-changed"
	MirrorLinkDeleted        Reason = "mirror-link-deleted"
	MirrorSourceUnavailable  Reason = "mirror-source-unavailable"
	MirrorSourceRejected     Reason = "mirror-source-rejected"
	MirrorSourceAvailable    Reason = "mirror-source-available"
	MirrorSkipped            Reason = "mirror-skipped"
	MirrorStarted            Reason = "mirror-started"
	MirrorTopicChanged       Reason = "mirror-topic-changed"
	MirrorGroupChanged       Reason = "mirror-group-changed"
	MirrorApplicationChanged Reason = "mirror-application-changed"
	MirrorKept               Reason = "mirror-kept"
	MirrorPaused             Reason = "mirror-paused"
	MirrorResumed            Reason = "mirror-resumed"
	MirrorFailed             Reason = "mirror-failed"
	MirrorRewinding          Reason = "mirror-rewinding"
	MirrorPromoting          Reason = "mirror-promoting"
	MirrorPointImpaired      Reason = "mirror-point-impaired"
	MirrorPointCurrent       Reason = "mirror-point-current"
	MirrorPromoted           Reason = "mirror-promoted"
	MirrorWritesStopped      Reason = "mirror-writes-stopped"
	MirrorWritesResumed      Reason = "mirror-writes-resumed"
	MirrorRecordsMissed      Reason = "mirror-records-missed"
	MirrorRecordsLeft        Reason = "mirror-records-left"
	MirrorInterrupted        Reason = "mirror-interrupted"
	MirrorContinued          Reason = "mirror-continued"
	MirrorRebuilt            Reason = "mirror-rebuilt"
)

// MirrorOffsetLowered is a reason of CommitMovedBack.
const MirrorOffsetLowered Reason = "mirror-offset-lowered"

// MirrorInfo describes a change of a link or of a mirrored topic. An event about records has their offsets [From, To).
type MirrorInfo struct {
	Link string `detail:"link"`
	From int64  `detail:"from,omit"`
	To   int64  `detail:"to,omit"`
}

func (p MirrorInfo) describe(Reason) (Kind, Cost, string) {
	return Mirror, Cost{Records: max(p.To-p.From, 0)}, ""
}
