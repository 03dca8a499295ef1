package metadata

import (
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// A private record holds metadata that Apache Kafka does not have. Kafka must be able to replay the log and the
// snapshots, and fails on an unknown record type. A private record is therefore the field extension.TagPrivateRecord of
// a NoOpRecord, which Kafka skips.

// privateTypes lists the private records. A row has the stored ID, which is never reused, and the function that replays
// the record. The function's parameter gives the record's Go type, which is a schema of package schema.
//
// A node fails on an ID that it does not know, so after a release a new row needs a new extension.FormatLevel.
var privateTypes = []privateType{
	newPrivateType(1, (*Delta).setDeleted),
	newPrivateType(2, func(d *Delta, t *forgottenTopic) { d.forgetDeleted(t.ID) }),
	newPrivateType(3, (*Delta).setMirrorLink),
	newPrivateType(4, (*Delta).removeMirrorLink),
	newPrivateType(5, (*Delta).setMirroredTopic),
	newPrivateType(6, (*Delta).forgetMirror),
	newPrivateType(7, (*Delta).setProducerIDMove),
	newPrivateType(8, (*Delta).setClusterState),
	newPrivateType(9, (*Delta).setTopicRestore),
	newPrivateType(10, (*Delta).setRemovedBroker),
	newPrivateType(11, (*Delta).setHandovers),
}

type privateType struct {
	id     uint16
	goType reflect.Type
	replay func(d *Delta, value any)
}

func newPrivateType[T any](id uint16, replay func(*Delta, *T)) privateType {
	return privateType{id, reflect.TypeFor[T](), func(d *Delta, value any) { replay(d, value.(*T)) }}
}

// privateRecord returns the record that stores value. It panics if privateTypes has no row for T.
func privateRecord[T any](value *T) *NoOpRecord {
	for _, t := range privateTypes {
		if t.goType == reflect.TypeFor[T]() {
			encoded := schema.Append(binary.BigEndian.AppendUint16(nil, t.id), value, tagVersion)
			return &NoOpRecord{Unknown: schema.Tags{{Number: extension.TagPrivateRecord.Number, Value: encoded}}}
		}
	}
	panic(fmt.Sprintf("metadata: %T is not a private record", value))
}

var errDevelopmentBuild = errors.New("the metadata has records in the format of a development " +
	"build, from before format level 1; run that build, and mirror its topics to a new cluster")

// Private returns the name and the decoded value of the private record in r. The value is nil if r has none. It is an error
// if the private record is malformed or has another format.
func (r *NoOpRecord) Private() (name string, value any, err error) {
	t, value, err := r.private()
	if value == nil {
		return "", nil, err
	}
	return t.goType.Name(), value, nil
}

// private decodes the private record in r. The value is nil if r only advances the offset.
func (r *NoOpRecord) private() (privateType, any, error) {
	for _, tag := range r.Unknown {
		if tag.Number == extension.TagPrivateRecord.Number {
			return decodePrivate(tag.Value)
		}
		// Skipping these tags would silently make a mirror writable.
		if ofDevelopmentBuild := tag.Number >= 32100 && tag.Number <= 32114; ofDevelopmentBuild {
			return privateType{}, nil, errDevelopmentBuild
		}
	}
	return privateType{}, nil, nil
}

func decodePrivate(encoded []byte) (privateType, any, error) {
	if len(encoded) < 2 {
		return privateType{}, nil, errors.New("the private record has no type")
	}
	id := binary.BigEndian.Uint16(encoded)
	for _, t := range privateTypes {
		if t.id != id {
			continue
		}
		value := reflect.New(t.goType).Interface()
		if _, err := schema.Decode(encoded[2:], value, tagVersion); err != nil {
			return t, nil, fmt.Errorf("private record %s: %w", t.goType.Name(), err)
		}
		return t, value, nil
	}
	return privateType{}, nil, fmt.Errorf("the private record has the unknown type %d; upgrade Stele", id)
}
