// Package frozen pins the private encodings of a package in its file testdata/golden.txt, one line for each encoding.
// test/compat/golden checks that these files keep every line that a release has had.
package frozen

import (
	"os"
	"reflect"
	"testing"
	"time"
)

// Expect fails the test unless the golden file has exactly this text. With update, it writes the file first.
func Expect(t *testing.T, text string, update bool) {
	t.Helper()
	const path = "testdata/golden.txt"
	if update {
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	stored, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if string(stored) != text {
		t.Errorf("%s differs from the code. Older nodes depend on these encodings, so only additions are allowed. "+
			"After an addition, run this test with -update. The code has:\n%s", path, text)
	}
}

// Populate sets every field behind a pointer to a value that is not zero, so that no encoding omits a field.
// It returns the pointer.
func Populate(pointer any) any {
	populate(reflect.ValueOf(pointer).Elem())
	return pointer
}

func populate(v reflect.Value) {
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString("a")
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(1)
	case reflect.Uint8:
		v.SetUint(1)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		populate(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		populate(v.Index(0))
	case reflect.Array:
		populate(v.Index(0))
	case reflect.Map:
		element := reflect.New(v.Type().Elem()).Elem()
		populate(element)
		v.Set(reflect.MakeMap(v.Type()))
		key := reflect.New(v.Type().Key()).Elem()
		populate(key)
		v.SetMapIndex(key, element)
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[time.Time]() {
			return
		}
		for i := range v.NumField() {
			// The tagged fields that a later release adds have no value to pin.
			if field := v.Type().Field(i); field.IsExported() && field.Type.Name() != "Tags" {
				populate(v.Field(i))
			}
		}
	}
}
