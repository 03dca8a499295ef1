package console

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/admin/search"
	"github.com/stelelog/stele/internal/base/fair"
)

// A search or a live tail is a series of short requests, each of which returns the URL of the next. The server keeps no
// state for it, and it ends when the browser stops asking.
const (
	scanBudget = 500 * time.Millisecond
	// maxSearched is the number of records after which a search waits for the user.
	maxSearched = 1_000_000
	// maxScanPartitions keeps the cursor within the limits for a URL.
	maxScanPartitions = 400
	previewBytes      = 64 << 10
	maxDownloadBytes  = 32 << 20
)

// messageQuery is the form of the messages page.
type messageQuery struct {
	// Start is newest, oldest, offset, time or live; At is the offset or time.
	Start, At         string
	Partition, Search string
}

type messageRow struct {
	*records.ScannedRecord
	URL                string
	KeyView, ValueView payload.View
}

type messagesView struct {
	Topic topicHeader
	messageQuery
	// Query has the conditions of the form, and Filtered is set if there is one.
	Query    url.Values
	Filtered bool
	// Unchecked counts the records of all steps so far that could not be decoded or evaluated, and WhyUnchecked has
	// examples from this step.
	Unchecked    int64
	WhyUnchecked []string

	Incomplete bool     // a partition could not be read
	postponed  []string // cursor entries of partitions that cannot be read in this step
	Rows       []messageRow
	// Next is the URL of the next step, or empty at the end. The browser requests it by itself if Automatic is set.
	Next      string
	Automatic bool
	// Read and Found count the records of all steps so far.
	Read, Found int64
	// Skipped is set if a live tail has omitted records to keep up.
	Skipped  bool
	Problems []string
}

func messagesPage(r *request) error {
	t, err := r.topic("messages")
	if err != nil {
		return err
	}
	view := messagesView{Topic: t, Query: r.URL.Query(), messageQuery: messageQuery{
		cmp.Or(r.param("start"), "newest"), strings.TrimSpace(r.param("at")), r.param("partition"), r.param("q"),
	}}
	if err := view.scan(r); err != nil {
		r.reject(err)
	}
	view.Incomplete = len(r.problems) > 0 || r.failure != ""
	if r.fromScript() {
		view.Problems = r.problems
		if r.failure != "" {
			view.Problems = []string{r.failure}
		}
		return r.fragment("messages-step", view)
	}
	return r.render("messages", t.Name, view)
}

// selection returns the conditions that the messages page and the redrive page have in common.
func (r *request) selection() search.Selection {
	s := search.Selection{
		Until: strings.TrimSpace(r.param("until")), Key: r.param("key"), Text: r.param("q"),
		Where: strings.TrimSpace(r.param("where")),
	}
	if header := r.param("header"); header != "" {
		s.Headers = []string{header}
	}
	return s
}

func (r *request) searchOptions() search.Options {
	return search.Options{Decoder: &payload.Decoder{Registry: r.registry()}, Now: time.Now().UTC(), InBroker: true}
}

// reserveMemory is a records.Scan.Reserve that charges the user's share of the broker's memory.
func (r *request) reserveMemory(ctx context.Context, bytes int64) (release func(), err error) {
	owner := fair.Owner("User:" + r.session.user)
	if r.session.mechanism == nil {
		host, _, _ := net.SplitHostPort(r.RemoteAddr) // the HTTP server has set it
		owner = fair.Owner(host)
	}
	return r.cluster.ReserveDecoding(ctx, owner, bytes)
}

// scan runs one step.
func (v *messagesView) scan(r *request) error {
	live := v.Start == "live"
	s := records.Scan{
		Backward: live || v.Start == "newest", Limit: pageSize, KeepBytes: previewBytes, Budget: scanBudget, Reserve: r.reserveMemory,
	}
	selection, options := r.selection(), r.searchOptions()
	selection.Uncommitted = true // the rows mark such records
	v.Filtered = cmp.Or(selection.Until, selection.Key, selection.Text, selection.Where) != "" || selection.Headers != nil
	selected, err := search.New(selection, options)
	if err != nil {
		return invalid("%v", err)
	}
	s.Ranges, err = v.ranges(r)
	if err != nil {
		return err
	}
	release, err := r.h.scans.acquire(r.ctx)
	if err != nil {
		return err
	}
	defer release()
	decoder := options.Decoder
	s.Match = selected.Matcher(r.ctx)
	before := slices.Clone(s.Ranges)
	records, read, missing := records.ScanRecords(r.ctx, r.client, s)
	if admin.IsDenied(missing) {
		return missing
	}
	r.incomplete(missing)
	for _, found := range records {
		v.Rows = append(v.Rows, messageRow{
			found, recordURL(v.Topic.Name, found.Partition, found.Offset),
			decoder.Decode(r.ctx, found.Key, payload.Key.SchemaHeader(found.Headers)),
			decoder.Decode(r.ctx, found.Value, payload.Value.SchemaHeader(found.Headers)),
		})
	}
	earlier := func(name string) int64 { n, _ := strconv.ParseUint(r.param(name), 10, 60); return int64(n) }
	v.Read, v.Found = earlier("read")+read, earlier("found")+int64(len(records))
	report := selected.Report()
	v.Unchecked = earlier("unchecked") + int64(report.Undecoded.Count+report.Unevaluated.Count)
	v.WhyUnchecked = report.Problems()
	cursor := v.postponed
	for i, rest := range s.Ranges {
		edge := rest.From
		if live {
			edge, v.Skipped = before[i].To, v.Skipped || rest.From < rest.To
		} else if s.Backward {
			edge = rest.To
		}
		if live || rest.From < rest.To {
			cursor = append(cursor, fmt.Sprint(rest.Partition, "-", edge))
		}
	}
	if len(cursor) > 0 || live {
		v.Next = r.with("cursor", strings.Join(cursor, "."), "read", fmt.Sprint(v.Read), "found", fmt.Sprint(v.Found),
			"unchecked", fmt.Sprint(v.Unchecked))
		pageFull := v.Found/pageSize > earlier("found")/pageSize
		v.Automatic = live || (len(r.problems) == 0 && !pageFull && v.Read/maxSearched == earlier("read")/maxSearched)
	}
	return nil
}

func recordURL(topic string, partition int32, offset int64) string {
	return fmt.Sprint(partitionURL(topic, partition), "/", offset)
}

// ranges returns the offsets that remain to be scanned.
func (v *messagesView) ranges(r *request) (ranges []records.ScanRange, err error) {
	partitions := v.Topic.Partitions
	if v.Partition != "" {
		p, err := v.Topic.partition(v.Partition)
		if err != nil {
			return nil, err
		}
		partitions = []admin.PartitionState{p}
	} else if len(partitions) > maxScanPartitions {
		partitions = partitions[:maxScanPartitions]
		r.incomplete(fmt.Errorf("only the first %d partitions are read; enter a partition to read another",
			maxScanPartitions))
	}
	cursor, continued := map[int32]int64{}, r.URL.Query().Has("cursor")
	for part := range strings.SplitSeq(r.param("cursor"), ".") {
		var partition int32
		var offset int64
		if _, err := fmt.Sscanf(part, "%d-%d", &partition, &offset); err == nil {
			cursor[partition] = offset
		}
	}
	from, err := v.startOffsets(r, partitions, continued)
	if err != nil {
		return nil, err
	}
	l := r.ranges(partitions, false)
	for _, p := range partitions {
		one := records.ScanRange{PartitionState: p, From: l.starts.Of(p.TopicPartition), To: l.ends.Of(p.TopicPartition)}
		edge, unfinished := cursor[p.Partition]
		switch {
		case one.From < 0 || one.To < 0:
			if p.Leader < 0 {
				r.incomplete(fmt.Errorf("partition %d has no leader and is not shown", p.Partition))
			}
			if v.Start != "live" && unfinished {
				v.postponed = append(v.postponed, fmt.Sprint(p.Partition, "-", edge))
			}
			if v.Start != "live" || !unfinished {
				continue
			}
			one.From, one.To = edge, edge // keeps its place through a leader change
		case v.Start == "live" && !unfinished:
			one.From = one.To
		case continued && !unfinished:
			continue
		case continued && v.Start == "newest":
			one.To = min(one.To, edge)
		case continued:
			one.From = max(one.From, edge)
		case from != nil && from.Of(p.TopicPartition) < 0:
			continue // all its records are older
		case from != nil:
			one.From = max(one.From, from.Of(p.TopicPartition))
		}
		ranges = append(ranges, one)
	}
	return ranges, nil
}

// startOffsets resolves an offset or a time for the first step. It returns nil for the other starts.
func (v *messagesView) startOffsets(
	r *request, partitions []admin.PartitionState, continued bool,
) (from admin.PartitionNumbers, err error) {
	switch {
	case continued, v.Start == "newest", v.Start == "oldest", v.Start == "live":
		return nil, nil
	case v.Start == "offset":
		offset, err := strconv.ParseUint(strings.ReplaceAll(v.At, ",", ""), 10, 63)
		if err != nil {
			return nil, invalid("enter an offset, such as 1200")
		}
		from = admin.PartitionNumbers{}
		for _, p := range partitions {
			from[p.TopicPartition] = int64(offset)
		}
		return from, nil
	}
	position, err := admin.ParsePosition(strings.Replace(v.At, " ", "T", 1), time.Now().UTC())
	if err != nil || position.Kind != admin.FromTime {
		return nil, invalid("enter a time in UTC, such as 2026-01-31 10:00, or a duration back from now, such as -15m")
	}
	from, err = admin.OffsetsAt(r.ctx, r.client, partitions, max(0, position.Value))
	r.incomplete(err)
	return from, nil
}

// recordPart is the key or the value on the page of a record.
type recordPart struct {
	Name string
	payload.View
	Size int64
	URL  string
}

func recordPage(r *request) error {
	t, err := r.topic("messages")
	if err != nil {
		return err
	}
	p, err := t.partition(r.PathValue("p"))
	if err != nil {
		return err
	}
	offset, err := strconv.ParseUint(r.PathValue("at"), 10, 62)
	if err != nil {
		return notFound("%s is not an offset", r.PathValue("at"))
	}
	release, err := r.h.scans.acquire(r.ctx)
	if err != nil {
		return err
	}
	defer release()
	s := records.Scan{
		Ranges: []records.ScanRange{{PartitionState: p, From: int64(offset), To: int64(offset) + 1}},
		Limit:  1, KeepBytes: payload.MaxDecoded, Reserve: r.reserveMemory,
	}
	download := r.param("download")
	if download != "" {
		s.KeepBytes = maxDownloadBytes
	}
	found, _, err := records.ScanRecords(r.ctx, r.client, s)
	if err != nil && !records.IsOutOfRange(err) {
		return err
	}
	if len(found) == 0 {
		return notFound("%s-%d has no record at offset %d: it was deleted or compacted, is a transaction marker, or "+
			"has not been written", t.Name, p.Partition, offset)
	}
	if download == "" {
		return showRecord(r, t, found[0])
	}
	data, part := found[0].Value, "value"
	if download == "key" {
		data, part = found[0].Key, "key"
	}
	r.w.Header().Set("Content-Type", "application/octet-stream")
	r.w.Header().Set("Content-Disposition",
		fmt.Sprintf(`attachment; filename="%s-%d-%d.%s"`, t.Name, p.Partition, offset, part))
	release()              // a slow download must not hold a slot
	_, _ = r.w.Write(data) // fails only if the browser has left
	return nil
}

func showRecord(r *request, t topicHeader, found *records.ScannedRecord) error {
	type header struct{ Key, Value string }
	view := struct {
		Topic topicHeader
		*records.ScannedRecord
		URL, Format string
		Parts       []recordPart
		HeaderRows  []header
	}{Topic: t, ScannedRecord: found, URL: recordURL(t.Name, found.Partition, found.Offset), Format: r.param("format")}
	decoder := &payload.Decoder{Registry: r.registry()}
	add := func(name string, data []byte, size int) {
		part := recordPart{Name: name, Size: int64(size), URL: view.URL + "?download=" + name}
		switch view.Format {
		case "text":
			part.View = payload.Text(data)
		case "hex":
			part.View = payload.Hex(data)
		default:
			part.View = decoder.Decode(r.ctx, data, payload.Part(name).SchemaHeader(found.Headers))
		}
		if len(data) < size {
			part.Note = "only the start is shown; download it to see all"
		}
		view.Parts = append(view.Parts, part)
	}
	add("key", found.Key, found.KeySize)
	add("value", found.Value, found.ValueSize)
	for _, h := range found.Headers {
		v := payload.Plain(h.Value)
		if v.Format == "hex" {
			v.Text = "0x" + hex.EncodeToString(h.Value)
		} else if v.Format == "null" {
			v.Text = "null"
		}
		view.HeaderRows = append(view.HeaderRows, header{payload.Printable(string(h.Key)), v.Text})
	}
	if r.fromScript() {
		return r.fragment("record-body", view)
	}
	return r.render("record", fmt.Sprintf("%s-%d at %d", t.Name, found.Partition, found.Offset), view)
}
