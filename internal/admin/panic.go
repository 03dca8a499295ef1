package admin

import (
	"fmt"
	"path"
	"runtime"
	"strings"
)

// CatchPanic calls query, and returns its error, or an error with the value and the place of its panic.
//
// Brokers run doctor's queries and rules. A panic on some state of the cluster would otherwise end the watching broker,
// and then each broker that takes over. Use it only for code that changes nothing.
func CatchPanic(query func() error) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("please report this bug in Stele: panic at %s: %v", placeOfPanic(), cause)
		}
	}()
	return query()
}

// placeOfPanic returns the innermost files and lines of the stack, without the runtime's. A deferred function must call it.
func placeOfPanic() string {
	const ownFrames, maxPlaces = 2, 4
	var places []string
	for depth := ownFrames; len(places) < maxPlaces; depth++ {
		_, file, line, ok := runtime.Caller(depth)
		if !ok {
			break
		}
		if pkg := path.Base(path.Dir(file)); pkg != "runtime" {
			places = append(places, fmt.Sprintf("%s/%s:%d", pkg, path.Base(file), line))
		}
	}
	return strings.Join(places, ", called from ")
}
