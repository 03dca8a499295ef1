package node

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/metadata"
)

func TestApplierThatFellBehindSkipsToTheLatestImageWithoutADelta(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		thawed := make(chan struct{})
		var seen []string
		a := &applier{apply: func(image *metadata.Image, delta *metadata.Delta) {
			<-thawed
			seen = append(seen, fmt.Sprint(image.Offset(), " ", delta != nil))
		}}
		image := metadata.EmptyImage()
		submit := func(stalled bool) bool {
			delta := metadata.NewDelta(image)
			image = delta.Apply(image.Offset()+1, 0)
			return a.submit(image, delta, func() bool { return stalled })
		}
		for range 3 {
			if submit(true) {
				t.Error("an image counts as applied while the disk is stalled")
			}
		}
		close(thawed)
		a.running.Wait()
		if !submit(false) {
			t.Error("an image does not count as applied after the stall")
		}
		a.running.Wait()
		if got, want := fmt.Sprint(seen), "[0 true 2 false 3 true]"; got != want {
			t.Errorf("the offsets, and whether they had a delta, are %s, want %s", got, want)
		}
	})
}
