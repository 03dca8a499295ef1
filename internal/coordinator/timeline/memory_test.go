package timeline

import (
	"strconv"
	"testing"
)

func TestMemoryKeepsAReserveForOtherClients(t *testing.T) {
	t.Parallel()
	m := &Memory{Max: 6400}
	a := Account{Memory: m}
	flood := func(client string) {
		for a.Admits(client, 10) {
			a.Add(10)
		}
	}
	for range 2 { // shares are restored when the memory has been freed
		if flood("runaway"); m.Bytes() != 4900 {
			t.Fatalf("one client took %d bytes, want three quarters and one share", m.Bytes())
		}
		for range 1000 {
			if !a.Admits("steady", 30) {
				t.Fatal("state that comes and goes used up a client's share")
			}
			a.Add(30)
			a.Add(-30)
		}
		for i := range 100 {
			flood(strconv.Itoa(i))
		}
		if m.Bytes() != m.Max {
			t.Fatalf("all clients took %d bytes, want %d", m.Bytes(), m.Max)
		}
		a.Release()
	}
}
