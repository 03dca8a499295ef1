package reference

import (
	"runtime"
	"testing"
)

// reservePort has no state of its own, so the second call behaves as it would in another process.
func TestAFreePortStaysReservedWhileNothingListensOnIt(t *testing.T) {
	port, err := FreePort()
	if err != nil {
		t.Fatal(err)
	}
	runtime.GC()
	if _, err := reservePort(port); err == nil {
		t.Errorf("port %d was reserved twice", port)
	}
	l, err := listen(port)
	if err != nil {
		t.Fatalf("the owner cannot use the port: %v", err)
	}
	l.Close()
}
