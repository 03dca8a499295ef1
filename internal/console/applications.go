package console

import (
	"slices"

	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

func applicationPage(r *request) error {
	r.live = true
	diagnosis, err := r.diagnose()
	if err != nil {
		return err
	}
	name := r.PathValue("name")
	at := slices.IndexFunc(diagnosis.Applications, func(a applications.Status) bool { return a.Name == name })
	if at < 0 {
		return notFound("there is no such application, or you lack DESCRIBE on the cluster")
	}
	view := struct {
		applications.Status
		applications.Details
		Entry    string
		Findings []rules.Problem
	}{Status: diagnosis.Applications[at], Entry: name + ": " + desired.EntryText(diagnosis.Applications[at].Application)}
	isOwn := func(f rules.Finding) bool { return f.Application == name }
	for _, p := range diagnosis.Problems() {
		// A fault of the cluster belongs here too if the application's finding is one of its consequences.
		if isOwn(p.Finding) || slices.ContainsFunc(p.Consequences, isOwn) {
			view.Findings = append(view.Findings, p)
		}
	}
	view.Details, err = applications.Describe(r.ctx, r.client, &view.Application)
	r.incomplete(err)
	return r.render("application", name, view)
}
