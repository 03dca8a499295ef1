package settings

import (
	"testing"
	"testing/synctest"
)

func TestFormingAHealthyClusterLogsNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "process.roles=broker,controller",
			"controller.quorum.voters=1@n1:9093,2@n2:9093,3@n3:9093",
			"2:listeners=PLAINTEXT://n2:9092,CONTROLLER://n2:9093",
			"3:listeners=PLAINTEXT://n3:9092,CONTROLLER://n3:9093")
		started := make(chan error, 3)
		for id := 1; id <= 3; id++ {
			go func() { started <- c.Start(id) }()
			advance(3)
			synctest.Wait()
		}
		for range 3 {
			c.Must(<-started)
		}
		c.Must(c.create("t", []int32{1, 2, 3}, []int32{2, 3, 1}))
		advance(10)
		for _, text := range []string{"level=WARN", "level=ERROR", `msg="leader change"`, "shutting down"} {
			if n := c.count(text); n > 0 {
				t.Errorf("%d log lines contain %s", n, text)
			}
		}
	})
}
