package metrics

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestScrapesAboveTheLimitWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var started atomic.Int32
		finish := make(chan struct{})
		h := LimitScrapes(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			started.Add(1)
			<-finish
		}))
		for range 50 {
			go h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/metrics", nil))
		}
		if synctest.Wait(); started.Load() != maxScrapes {
			t.Errorf("%d scrapes at once", started.Load())
		}
		close(finish)
		if synctest.Wait(); started.Load() != 50 {
			t.Errorf("%d scrapes were served", started.Load())
		}
	})
}
