package migrate

import (
	"fmt"

	"github.com/stelelog/stele/internal/admin/migrate"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/node"
)

// fileProblems are the findings of migrate check in one node's configuration, JVM options and key stores.
type fileProblems struct {
	Blockers []migrate.Problem `json:"blockers"`
	Warnings []migrate.Problem `json:"warnings"`
}

// checkNodeFiles reads everything that Stele would read at its start on this node, except for the data directories.
func checkNodeFiles(o command.NodeSettings) fileProblems {
	found := fileProblems{Blockers: []migrate.Problem{}, Warnings: []migrate.Problem{}}
	add := func(to *[]migrate.Problem, check, summary, advice string) {
		*to = append(*to, migrate.Problem{Check: check, Summary: summary, Advice: advice})
	}
	const changeFirst = "Stele would not start; change this under Kafka first, and run the check again"
	c, warnings, err := o.Parse()
	for _, w := range warnings {
		add(&found.Warnings, "setting", w.String(), "make sure that nothing depends on it")
	}
	if err != nil {
		add(&found.Blockers, "setting", err.Error(), changeFirst)
		return found
	}
	for _, l := range node.CheckListeners(c) {
		if l.Err != nil {
			add(&found.Blockers, "listener", l.Err.Error(), changeFirst)
		}
		prefix := "listener " + l.Name + ": "
		for _, warning := range l.Warnings {
			add(&found.Warnings, "listener", prefix+warning, "make sure that no client or node depends on it")
		}
		for _, p := range l.Own {
			add(&found.Blockers, "certificate", prefix+p.Cause, p.Remedy)
		}
		for _, p := range l.Clients {
			add(&found.Warnings, "certificate", prefix+p.Cause, "if clients have certificates from it, "+p.Remedy)
		}
	}
	return found
}

// showFileProblems prints the result of a check that did not contact the cluster.
func showFileProblems(e *command.Env, found fileProblems) error {
	if e.Output == "json" {
		if err := e.JSON(found); err != nil {
			return err
		}
	} else {
		verdict := "Stele can start"
		if len(found.Blockers) > 0 {
			verdict = "Stele cannot replace Kafka"
		}
		e.PrintLine("%s with this node's configuration, JVM options and key stores", verdict)
		showMigrationProblems(e, "BLOCKER", found.Blockers)
		showMigrationProblems(e, "WARNING", found.Warnings)
	}
	if len(found.Blockers) > 0 {
		return fmt.Errorf("the migration of this node has %s", humanize.Plural(len(found.Blockers), "blocker"))
	}
	return nil
}
