package console

import (
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/registry"
)

// registry returns the registry with which records are decoded, or nil. The built-in one is asked with the user's login, so its
// client must not outlive the request: its cache would show schemas to other users.
func (r *request) registry() *payload.Registry {
	if r.h.o.Registry != nil || !r.cluster.HasRegistry {
		return r.h.o.Registry
	}
	builtIn, _ := payload.NewRegistry(payload.RegistryOptions{BuiltIn: registry.Over(r.client), InBroker: true}) // it has no URLs
	return builtIn
}

func schemasPage(r *request) error {
	client := registry.NewClient(r.client)
	subjects, err := client.Subjects(r.ctx, false)
	if err != nil {
		return err
	}
	view := struct {
		Search string
		Latest []registry.Version
		Pager  pager
	}{Search: r.param("q")}
	subjects = slices.DeleteFunc(subjects, func(subject string) bool { return !matches(view.Search, subject) })
	subjects, view.Pager = paginate(r, subjects)
	for _, subject := range subjects {
		v, err := client.Version(r.ctx, subject, payload.Latest)
		if err != nil {
			r.incomplete(err)
			continue
		}
		v.Schema.Schema = "" // fifty texts could take 25 MB
		view.Latest = append(view.Latest, v)
	}
	return r.render("schemas", "Schemas", view)
}

func schemaPage(r *request) (err error) {
	client, subject := registry.NewClient(r.client), r.param("subject")
	var view struct {
		registry.Version
		Numbers     []int
		Level, Text string
		// Previous is 0 for the first version. Differences has the lines of a diff from that version.
		Previous    int
		Differences []payload.Token
	}
	view.Numbers, err = client.Versions(r.ctx, subject, false)
	if registry.IsNotFound(err) {
		return notFound("there is no such subject")
	}
	if err != nil {
		return err
	}
	at := len(view.Numbers) - 1
	if number, err := strconv.Atoi(r.param("version")); err == nil {
		at = slices.Index(view.Numbers, number)
	}
	if at < 0 {
		return notFound("the subject has no such version")
	}
	view.Version, err = client.Version(r.ctx, subject, view.Numbers[at])
	if err != nil {
		return err
	}
	view.Text = registry.Readable(view.Schema)
	view.Level, err = client.Level(r.ctx, subject, true)
	r.incomplete(err)
	if at > 0 {
		previous, err := client.Version(r.ctx, subject, view.Numbers[at-1])
		if err != nil {
			return err
		}
		view.Previous = previous.Version
		for line := range strings.Lines(registry.Differences(previous, view.Version)) {
			class := map[byte]string{'+': "added", '-': "removed", '@': "muted"}[line[0]]
			view.Differences = append(view.Differences, payload.Token{Class: class, Text: line})
		}
	}
	return r.render("schema", subject, view)
}
