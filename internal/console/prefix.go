package console

import (
	"net/http"
	"strings"
)

// Handlers and templates use paths that start at the console's root, such as /topics. Options.PathPrefix is removed from
// each request and added to each response, so that a new page cannot forget it.

// pathAttributes are the attributes in which the templates put paths.
var pathAttributes = []string{"href", "src", "action", "formaction", "hx-get", "hx-post", "data-chart"}

// newPrefixAdder returns a replacer that adds prefix to the paths in rendered HTML. The replacer cannot alter a record or
// a name, because html/template escapes their quotation marks.
func newPrefixAdder(prefix string) *strings.Replacer {
	var pairs []string
	for _, attribute := range pathAttributes {
		opening := " " + attribute + `="`
		pairs = append(pairs, opening+"/", opening+prefix+"/")
	}
	return strings.NewReplacer(pairs...)
}

// route passes a request to its page, without the path prefix.
func (h *Handler) route(w http.ResponseWriter, r *http.Request) {
	prefix := h.o.PathPrefix
	switch {
	case r.URL.Path == prefix:
		http.Redirect(w, r, prefix+"/", http.StatusSeeOther)
	case strings.HasPrefix(r.URL.Path, prefix+"/"):
		http.StripPrefix(prefix, h.mux()).ServeHTTP(w, r)
	default:
		// Some proxies remove the prefix themselves. A redirect to the prefix would then never end.
		h.mux().ServeHTTP(w, r)
	}
}
