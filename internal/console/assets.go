package console

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

//go:embed static templates
var files embed.FS

// contentTypes does not depend on the host's MIME table, because a wrong type would block the asset.
var contentTypes = map[string]string{
	"js": "text/javascript; charset=utf-8", "css": "text/css; charset=utf-8", "svg": "image/svg+xml",
	"txt": "text/plain; charset=utf-8",
}

func serveStatic(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("file")
	content, err := files.ReadFile("static/" + name)
	if err != nil {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", contentTypes[name[strings.LastIndexByte(name, '.')+1:]])
	w.Header().Set("Cache-Control", "no-cache")
	w.Header().Set("ETag", fmt.Sprintf(`"%.12x"`, sha256.Sum256(content)))
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(content))
}

var templates = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"number": anyNumber, "bytes": func(n int64) string { return dashed(humanize.Bytes(n)) }, "plural": humanize.Plural,
		"millis": func(ms int64) string { return dashed(humanize.Millis(ms)) },
		"time":   timeText, "seconds": secondsText, "prose": prose, "name": payload.Printable,
		"rate": rateText, "byteRate": byteRateText, "latency": latencyText, "user": userName,
		"topicURL": topicURL, "partitionURL": partitionURL, "groupURL": groupURL, "backedUpUntil": backedUpUntilText,
		"dashed": dashed, "concat": slices.Concat[[]string], "isPrefix": func(item string) bool { return strings.HasSuffix(item, "*") },
		"has":    slices.Contains[[]int32],
		"ids":    func(ids []int32) string { return dashed(strings.ReplaceAll(humanize.IDs(ids), ",", ", ")) },
		"list":   func(values ...any) []any { return values },
		"sub":    func(a, b int64) int64 { return a - b },
		"viewOf": report.ViewOf, "viewOfProblem": report.ViewOfProblem, "viewOfIncident": report.ViewOfIncident,
		"detail": report.ReadableDetail, "describeChange": report.DescribeChange, "receiverGets": admin.WhatReceiverGets,
		"tone": func(state string) string { return tones[state] },
	}).ParseFS(files, "templates/*.html"))
})

// tones maps states and findings to the CSS class of their badge.
var tones = map[string]string{
	"Stable": "good", "online": "good", "leader": "good", "CompleteCommit": "good", "committed": "good",
	"elected": "good", rules.FindingFine: "good",

	string(applications.Fine): "good", string(applications.Unknown): "info", string(applications.Warned): "warning",
	string(applications.Silent): "warning", string(applications.Delayed): "warning", string(applications.Failing): "critical",

	"Ongoing": "info", rules.FindingBehind: "info", rules.FindingAheadOfMirror: "info",

	"PreparingRebalance": "warning", "CompletingRebalance": "warning", "Assigning": "warning", "Reconciling": "warning",
	groups.NotReady: "warning", "cordoned": "warning", "unstable": "warning", "PrepareAbort": "warning", "CompleteAbort": "warning",
	rules.FindingAtRisk: "warning", rules.FindingUnassigned: "warning", rules.FindingTransaction: "warning",
	rules.FindingStuck: "warning", rules.FindingNoNewCommit: "warning", rules.FindingFallingBehind: "warning",
	rules.FindingHot: "warning", rules.FindingRemoved: "warning",
	rules.FindingEpochUnknown: "warning", rules.FindingHistory: "warning", rules.FindingRedelivered: "warning",

	"offline": "critical", "missing": "critical", "aborted": "critical", rules.FindingTopicGone: "critical",
	rules.FindingUnavailable: "critical", rules.FindingTruncated: "critical", rules.FindingBelowLogStart: "critical",
	rules.FindingAboveLogEnd: "critical",
}

// unknown stands for a value that is not available.
const unknown = "–"

// backedUpUntilText formats the age of a time in Unix ms, which is negative if there is none.
func backedUpUntilText(point int64) string {
	if point < 0 {
		return "none"
	}
	return humanize.Duration(backup.RecoveryPointAge(point, time.Now())) + " ago"
}

// dashed replaces the placeholder of package display.
func dashed(text string) string {
	if text == "-" || text == "" {
		return unknown
	}
	return text
}

// number formats n with thousands separators. A negative n is unknown.
func number(n int64) string {
	if n < 0 {
		return unknown
	}
	text := strconv.FormatInt(n, 10)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// anyNumber is number for any integer type.
func anyNumber(n any) (string, error) {
	value, err := strconv.ParseInt(fmt.Sprint(n), 10, 64)
	return number(value), err
}

// timeText formats a time.Time, a *time.Time or Unix milliseconds in UTC.
func timeText(value any) string {
	switch t := value.(type) {
	case time.Time:
		return t.UTC().Format(time.DateTime)
	case *time.Time:
		if t != nil {
			return timeText(*t)
		}
	case int64:
		if t >= 0 {
			return time.UnixMilli(t).UTC().Format(time.DateTime + ".000")
		}
	}
	return unknown
}

func secondsText(s *groups.Seconds) string {
	switch {
	case s == nil:
		return unknown
	case time.Duration(*s) < time.Second:
		return "0s"
	}
	return humanize.Duration(time.Duration(*s))
}

// prose returns a message as HTML in which the parts in backticks are code.
func prose(text string) template.HTML {
	parts := strings.Split(template.HTMLEscapeString(payload.Printable(text)), "`")
	if len(parts)%2 == 0 {
		return template.HTML(strings.Join(parts, "`"))
	}
	for i := 1; i < len(parts); i += 2 {
		parts[i] = "<code>" + parts[i] + "</code>"
	}
	return template.HTML(strings.Join(parts, ""))
}

func topicURL(topic string) string { return "/topics/" + url.PathEscape(topic) }

func partitionURL(topic string, partition int32) string {
	return fmt.Sprint(topicURL(topic), "/p/", partition)
}

func groupURL(group string) string { return "/group?id=" + url.QueryEscape(group) }
