// Package profiles serves Go's runtime profiles. Importing it also registers them with http.DefaultServeMux, so only
// the command does; a program that embeds a node must not.
package profiles

import (
	"net/http"
	"net/http/pprof"
	"runtime"
)

// Handler returns the handler of /debug/pprof/. Profiles cost CPU time and reveal the node's internals, so the caller
// must restrict access. It turns on the mutex profile, whose sampling costs nothing without contention.
func Handler() http.Handler {
	runtime.SetMutexProfileFraction(100)
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	// pprof.Cmdline is deliberately absent: --set arguments can contain secrets.
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}
