package migrate

import (
	"testing"

	"github.com/stelelog/stele/internal/admin/migrate"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	transcript.Check(t, migrationCases, NewCommand)
}

func migrationCases() []transcript.Case {
	migration := migrate.Report{
		To: migrate.Stele, Safe: true,
		Nodes: transcript.Each(3, func(i int32) migrate.Node {
			return migrate.Node{
				ID: i + 1, Software: migrate.Kafka, Broker: true, Controller: "host:9093", Voter: true, Leader: i == 0,
			}
		}),
		Steps: []migrate.Step{{Tasks: []migrate.Task{{Summary: "switch node 3 to Stele", Command: "stele serve"}}}},
	}
	blocked := migration
	blocked.Safe = false
	blocked.Blockers = []migrate.Problem{{Check: "tiered-topic", Summary: "big is tiered", Advice: "mirror it"}}
	return []transcript.Case{
		transcript.Of("migrate status", "the next step is safe",
			func(e *command.Env) error { return showMigration(e, migration, false) }),
		transcript.Of("migrate check", "a blocker",
			func(e *command.Env) error { return showMigration(e, blocked, true) }),
	}
}
