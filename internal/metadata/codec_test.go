package metadata

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/schema"
)

func seq(from byte) (u kafka.UUID) {
	for i := range u {
		u[i] = from + byte(i)
	}
	return u
}

var (
	tid = seq(0x10)
	d1  = seq(0x20)
	d2  = seq(0x30)
	inc = seq(0x40)
)

// Each reference metadata record encodes to and decodes from its expected bytes.
func TestRecordsEncodeToTheirReferenceBytes(t *testing.T) {
	t.Parallel()
	partition := &PartitionRecord{TopicID: tid, Replicas: []int32{1, 2, 3}, ISR: []int32{1},
		RemovingReplicas: []int32{}, AddingReplicas: []int32{},
		Leader: 1, LeaderEpoch: 5, PartitionEpoch: 9, Directories: []kafka.UUID{d1, d2, kafka.DirUnassigned},
		EligibleLeaderReplicas: []int32{2, 3}}
	withoutELR := *partition
	withoutELR.EligibleLeaderReplicas = nil
	change := NewPartitionChange(tid, 0)
	change.ISR, change.Leader, change.EligibleLeaderReplicas = []int32{1, 2}, 2, []int32{}
	leaderless := NewPartitionChange(tid, 0)
	leaderless.ISR, leaderless.Leader, leaderless.EligibleLeaderReplicas, leaderless.LastKnownELR =
		[]int32{}, -1, []int32{1, 2}, []int32{1}
	for _, c := range []struct {
		name    string
		rec     Record
		version int16
		hex     string
	}{
		{"topic", &TopicRecord{Name: "foo", TopicID: tid}, 0, "01020004666f6f101112131415161718191a1b1c1d1e1f00"},
		{
			"partition 2", partition,
			2, "01030200000000101112131415161718191a1b1c1d1e1f040000000100000002000000030200000001010100000001000000050000000904202122232425262728292a2b2c2d2e2f303132333435363738393a3b3c3d3e3f00000000000000000000000000000001010109030000000200000003",
		},
		{
			"partition 1", &withoutELR,
			1, "01030100000000101112131415161718191a1b1c1d1e1f040000000100000002000000030200000001010100000001000000050000000904202122232425262728292a2b2c2d2e2f303132333435363738393a3b3c3d3e3f0000000000000000000000000000000100",
		},
		{
			"change", change, 2,
			"01050200000000101112131415161718191a1b1c1d1e1f030009030000000100000002010400000002060101",
		},
		{
			"leaderless", leaderless,
			2, "01050200000000101112131415161718191a1b1c1d1e1f040001010104ffffffff060903000000010000000207050200000001",
		},
		{
			"feature", &FeatureLevelRecord{Name: "metadata.version", FeatureLevel: 33}, 0,
			"010c00116d657461646174612e76657273696f6e002100",
		},
		{"register", &RegisterBrokerRecord{BrokerID: 1, IncarnationID: inc, BrokerEpoch: 7,
			EndPoints: []Endpoint{{Name: "PLAINTEXT", Host: "b1", Port: 9092}},
			Features:  []FeatureRange{{Name: "metadata.version", MinSupportedVersion: 7, MaxSupportedVersion: 33}},
			Fenced:    true, LogDirs: []kafka.UUID{d1}}, 4,
			"0100040000000100404142434445464748494a4b4c4d4e4f0000000000000007020a504c41494e54455854036231238400000002116d657461646174612e76657273696f6e000700210000010001001102202122232425262728292a2b2c2d2e2f"},
		{
			"unfence", &BrokerRegistrationChangeRecord{BrokerID: 1, BrokerEpoch: 7, Fenced: -1}, 0,
			"011100000000010000000000000007010001ff",
		},
		{
			"cordon", &BrokerRegistrationChangeRecord{BrokerID: 1, BrokerEpoch: 7, CordonedLogDirs: []kafka.UUID{}}, 3,
			"01110300000001000000000000000701030101",
		},
		{
			"config", &ConfigRecord{ResourceType: 2, ResourceName: "foo", Name: "retention.ms", Value: new("1000")}, 0,
			"0104000204666f6f0d726574656e74696f6e2e6d73053130303000",
		},
		{
			"config removed", &ConfigRecord{ResourceType: 2, ResourceName: "foo", Name: "retention.ms"}, 0,
			"0104000204666f6f0d726574656e74696f6e2e6d730000",
		},
		{
			"quota", &ClientQuotaRecord{
				Entity: []QuotaEntity{{EntityType: "user"}}, Key: "producer_byte_rate", Value: 1024,
			}, 0, "010e0002057573657200001370726f64756365725f627974655f7261746540900000000000000000",
		},
		{
			"producer ids", &ProducerIDsRecord{BrokerID: 1, BrokerEpoch: 7, NextProducerID: 1000}, 0,
			"010f0000000001000000000000000700000000000003e800",
		},
		{"no op", &NoOpRecord{}, 0, "01140000"},
		{
			"begin", &BeginTransactionRecord{Name: new("Bootstrap records")}, 0,
			"01170001001212426f6f747374726170207265636f726473",
		},
		{"end", &EndTransactionRecord{}, 0, "01180000"},
	} {
		want, _ := hex.DecodeString(c.hex)
		got, err := AppendRecord(nil, c.rec, c.version)
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: encoded\n %x, %v, want\n %x", c.name, got, err, want)
		}
		rec, version, err := DecodeRecord(want)
		if err != nil || version != c.version || !reflect.DeepEqual(rec, c.rec) {
			t.Errorf("%s: decoded %+v version %d, %v, want %+v", c.name, rec, version, err, c.rec)
			continue
		}
		if again, _ := AppendRecord(nil, rec, version); !bytes.Equal(again, want) {
			t.Errorf("%s: encoded again %x", c.name, again)
		}
	}
	for _, c := range []struct {
		name string
		rec  ControlRecord
		hex  string
	}{
		{
			"leader change", &LeaderChange{
				LeaderID: 1, Voters: []Voter{{VoterID: 1}, {VoterID: 2}, {VoterID: 3}},
				GrantingVoters: []Voter{{VoterID: 1}, {VoterID: 2}},
			}, "00000000000104000000010000000002000000000300030000000100000000020000",
		},
		{"header", &SnapshotHeader{LastContainedLogTimestamp: 1700000000000}, "00000000018bcfe5680000"},
		{"footer", &SnapshotFooter{}, "000000"},
		{"kraft version", &KRaftVersion{KRaftVersion: 1}, "0000000100"},
		{"voters", &Voters{
			Voters: []VotersEntry{
				{
					VoterID: 1, VoterDirectoryID: d1,
					Endpoints:           []VoterEndpoint{{Name: "CONTROLLER", Host: "c1", Port: 9093}},
					KRaftVersionFeature: VersionRange{Min: 0, Max: 1},
				},
			},
		},
			"00000200000001202122232425262728292a2b2c2d2e2f020b434f4e54524f4c4c455203633123850000000001000000"},
	} {
		want, _ := hex.DecodeString(c.hex)
		if got := AppendControl(nil, c.rec); !bytes.Equal(got, want) {
			t.Errorf("%s: encoded\n %x, want\n %x", c.name, got, want)
		}
		rec, err := DecodeControl(c.rec.ControlType(), want)
		if err != nil || !reflect.DeepEqual(rec, c.rec) {
			t.Errorf("%s: decoded %+v, %v", c.name, rec, err)
		}
	}
}

// drawValue fills v with random content. options is the field's kafka tag.
func drawValue(t *rapid.T, v reflect.Value, options string, version int16) {
	switch {
	case v.Type() == reflect.TypeFor[schema.Tags]():
		if rapid.Bool().Draw(t, "unknown tag") {
			v.Set(reflect.ValueOf(schema.Tags{
				{Number: 50, Value: append([]byte{}, rapid.SliceOf(rapid.Byte()).Draw(t, "tag")...)},
			}))
		}
	case v.Kind() == reflect.Bool:
		v.SetBool(rapid.Bool().Draw(t, "bool"))
	case v.CanInt():
		v.SetInt(rapid.Int64().Draw(t, "int"))
	case v.CanUint():
		v.SetUint(rapid.Uint64().Draw(t, "uint"))
	case v.CanFloat():
		v.SetFloat(rapid.Float64().Draw(t, "float"))
	case v.Kind() == reflect.String:
		v.SetString(rapid.String().Draw(t, "string"))
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.ValueOf(rapid.Ptr(rapid.String(), true).Draw(t, "nullable string")))
	case v.Kind() == reflect.Struct:
		// Decoding a minimal encoding sets the defaults of the fields that this version lacks.
		if _, err := schema.Decode(schema.Append(nil, v.Addr().Interface(), version), v.Addr().Interface(),
			version); err != nil {
			t.Fatal(err)
		}
		for field, value := range v.Fields() {
			if _, since, ok := strings.Cut(field.Tag.Get("kafka"), "since="); !ok || int16(since[0]-'0') <= version {
				drawValue(t, value, field.Tag.Get("kafka"), version)
			}
		}
	case v.Kind() == reflect.Slice:
		n, nullable := rapid.IntRange(0, 3).Draw(t, "count"), strings.Contains(options, "nullable")
		// An empty tagged array that is not nullable is omitted and decodes as nil.
		if (nullable && rapid.Bool().Draw(t, "null")) || (n == 0 && !nullable && strings.Contains(options, "tag=")) {
			return
		}
		v.Set(reflect.MakeSlice(v.Type(), n, n))
		fallthrough
	default:
		for i := range v.Len() {
			drawValue(t, v.Index(i), "", version)
		}
	}
}

// Every record round-trips at every version with random fields and unknown tags. Any truncated encoding is an error.
func TestRandomRecordsRoundTrip(t *testing.T) {
	t.Parallel()
	if len(schemas) != 27 {
		t.Fatalf("%d kinds of record", len(schemas))
	}
	rapid.Check(t, func(t *rapid.T) {
		keys := make([]int16, 0, len(schemas))
		for key := range int16(30) {
			if schemas[key] != nil {
				keys = append(keys, key)
			}
		}
		s := schemas[rapid.SampledFrom(keys).Draw(t, "kind")]
		version := rapid.Int16Range(0, s.maxVersion).Draw(t, "version")
		p := reflect.New(s.typ)
		drawValue(t, p.Elem(), "", version)
		rec := p.Interface().(Record)
		b, err := AppendRecord(nil, rec, version)
		if err != nil {
			t.Fatal(err)
		}
		got, v, err := DecodeRecord(b)
		if err != nil || v != version || !reflect.DeepEqual(got, rec) {
			t.Fatalf("%+v\nbecame\n%+v (version %d, %v)", rec, got, v, err)
		}
		if _, _, err := DecodeRecord(b[:rapid.IntRange(0, len(b)-1).Draw(t, "cut")]); err == nil {
			t.Fatal("a truncation record was accepted")
		}
	})
}

// Bad frame versions, unknown keys, unsupported versions and trailing bytes have distinct error types. Unknown tags are
// preserved.
func TestDecodingErrorsHaveDistinctTypes(t *testing.T) {
	t.Parallel()
	good, _ := AppendRecord(nil, &TopicRecord{Name: "foo", TopicID: tid}, 0)
	for _, c := range []struct {
		name string
		b    []byte
		kind any
	}{
		{"frame 0", append([]byte{0}, good[1:]...), new(*FrameVersionError)},
		{"frame 2", append([]byte{2}, good[1:]...), new(*FrameVersionError)},
		{"key 6", append([]byte{1, 6}, good[2:]...), new(*UnknownRecordError)},
		{"key 65536+2", append(binary.AppendUvarint([]byte{1}, 65538), good[2:]...), new(*UnknownRecordError)},
		{"version 1", append([]byte{1, 2, 1}, good[3:]...), new(*RecordVersionError)},
		{"trailing byte", append(bytes.Clone(good), 0), new(*TrailingBytesError)},
		{
			"huge array", append([]byte{1, 3, 0, 0, 0, 0, 0}, append(tid[:], 0xff, 0xff, 0xff, 0xff, 0x0f)...),
			new(*schema.MalformedError),
		},
		{"empty", nil, new(*schema.MalformedError)},
	} {
		_, _, err := DecodeRecord(c.b)
		if !errors.As(err, c.kind) {
			t.Errorf("%s: %v is no %T", c.name, err, c.kind)
		}
	}
	tagged := append(bytes.Clone(good[:len(good)-1]), 1, 7, 2, 0xaa, 0xbb)
	rec, _, err := DecodeRecord(tagged)
	if err != nil ||
		!reflect.DeepEqual(rec.(*TopicRecord).Unknown, schema.Tags{{Number: 7, Value: []byte{0xaa, 0xbb}}}) {
		t.Errorf("%+v %v", rec, err)
	}
	if _, err := AppendRecord(nil, &TopicRecord{}, 1); !errors.As(err, new(*RecordVersionError)) {
		t.Error(err)
	}
	if _, err := DecodeControl(7, nil); !errors.As(err, new(*UnknownControlTypeError)) {
		t.Error(err)
	}
	body := AppendControl(nil, &LeaderChange{LeaderID: -1, Unknown: schema.Tags{{Number: 9, Value: []byte("raft")}}})
	control, err := DecodeControl(record.LeaderChange, body)
	if err != nil || !bytes.Equal(AppendControl(nil, control), body) {
		t.Errorf("a foreign tag did not survive: %+v %v", control, err)
	}
}

// Decoding arbitrary bytes uses memory proportional to the input, and accepted values round-trip.
func FuzzDecodeRecord(f *testing.F) {
	f.Add([]byte{1, 2, 0, 4, 'f', 'o', 'o'})
	for _, s := range schemas {
		for version := int16(0); version <= s.maxVersion; version++ {
			rec := reflect.New(s.typ).Interface().(Record)
			b, err := AppendRecord(nil, rec, version)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(b)
		}
	}
	for _, rec := range []Record{
		&RegisterBrokerRecord{
			EndPoints: []Endpoint{{Name: "a", Host: "b", Port: 9}}, Features: []FeatureRange{{Name: "f"}},
			Rack: new("r"), LogDirs: []kafka.UUID{{1}}, CordonedLogDirs: []kafka.UUID{},
		},
		&PartitionRecord{Replicas: []int32{1, 2}, ISR: []int32{1}, Directories: []kafka.UUID{{1}}},
		&PartitionChangeRecord{ISR: []int32{1}, Leader: 1, Unknown: schema.Tags{{Number: 77, Value: []byte("x")}}},
	} {
		b, err := AppendRecord(nil, rec, schemas[rec.RecordKey()].maxVersion)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add(AppendControl(nil, &Voters{Voters: []VotersEntry{{VoterID: 1, Endpoints: []VoterEndpoint{{Name: "n"}}}}}))
	f.Add(AppendControl(nil, &LeaderChange{
		Version: 1, Voters: []Voter{{VoterID: 1}}, GrantingVoters: []Voter{{VoterID: 1}},
	}))
	f.Fuzz(func(t *testing.T, b []byte) {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		rec, version, err := DecodeRecord(b)
		runtime.ReadMemStats(&after)
		if made := after.TotalAlloc - before.TotalAlloc; made > 64<<10+200*uint64(len(b)) {
			t.Fatalf("%d bytes of memory for %d", made, len(b))
		}
		if err == nil {
			once, err := AppendRecord(nil, rec, version)
			if err != nil {
				t.Fatal(err)
			}
			again, _, err := DecodeRecord(once)
			if err != nil {
				t.Fatal(err)
			}
			if twice, err := AppendRecord(nil, again, version); err != nil || !bytes.Equal(once, twice) {
				t.Fatalf("%+v\n%x\n%x\n%v", rec, once, twice, err)
			}
		}
		for typ := record.LeaderChange; typ <= record.KRaftVoters; typ++ {
			rec, err := DecodeControl(typ, b)
			if err != nil {
				continue
			}
			once := AppendControl(nil, rec)
			if again, err := DecodeControl(typ, once); err != nil || !bytes.Equal(AppendControl(nil, again), once) {
				t.Fatalf("control record %d: %x: %v", typ, once, err)
			}
		}
	})
}

// Arbitrary bytes either fail to parse or round-trip as meta.properties or quorum-state.
func FuzzFiles(f *testing.F) {
	f.Add([]byte("#\nversion=1\nnode.id=1\ncluster.id=abc\ndirectory.id=AAAAAAAAAAAAAAAAAAAAAQ\n"))
	f.Add([]byte(`{"leaderId":1,"leaderEpoch":3,"votedId":-1,"data_version":1}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, err := ParseMetaProperties(b); err == nil {
			if again, err := ParseMetaProperties(m.Format()); err != nil || !reflect.DeepEqual(m, again) {
				t.Fatalf("%+v, again %+v, %v", m, again, err)
			}
		}
		if q, err := ParseQuorumState(b); err == nil {
			if again, err := ParseQuorumState(q.Format()); err != nil || !reflect.DeepEqual(q, again) {
				t.Fatalf("%+v, again %+v, %v", q, again, err)
			}
		}
	})
}
