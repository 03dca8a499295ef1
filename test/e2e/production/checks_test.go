//go:build interop

package production

import (
	"errors"
	"regexp"
	"slices"
	"testing"

	"github.com/stelelog/stele/test/harness/production"
)

// A wrong result cannot be taken back, so the test plants it last, and leaves it to the checks that follow every test.
func TestEachOfTheFiveChecksCanFail(t *testing.T) {
	wrongResult := &production.ExpectedFailure{Message: `^results: .*the topic ledger has "debit \d+" 2 times`}
	run(t, production.Options{ExpectedFailure: wrongResult}, func(c *production.Cluster) {
		c.Sh("ssh node3 sudo systemctl stop stele")
		c.Sh("stele acl add --allow-principal User:sensor --operation Read --topic ledger")
		c.Sh("stele backup create before-the-damage")
		c.Setenv("BUCKET", c.BucketDir())
		c.Sh(`object=$(grep -rl --include='*.segment' debit "$BUCKET" | head -n 1)
echo "$object" > damaged && cp "$object" intact
printf XXXX | dd of="$object" bs=1 seek=100 conv=notrunc`)
		c.AwaitMessage("opened", "broker-down")
		expectProblems(c,
			`(?s)^doctor: .*\[broker-down\]`,
			`^drift: .*delete ACL .*ledger`,
			`(?s)^backup: .*The store has damage`,
			`^messages: got a message about broker-down`)

		c.Start("node3")
		c.Sh("stele apply production/cluster.yaml --prune --yes")
		c.Sh(`cat intact > "$(cat damaged)"`)
		c.AllowMessages("broker-down")

		c.Sh("stele consume ledger --from earliest --stop-at-end | grep debit | sed -n 1p | stele produce ledger")
	})
}

// expectProblems runs the checks, and expects each pattern to match a problem, and each problem to match a pattern.
func expectProblems(c *production.Cluster, patterns ...string) {
	c.Helper()
	problems := c.Problems(0)
	others := slices.Clone(problems)
	for _, pattern := range patterns {
		matches := func(problem error) bool { return regexp.MustCompile(pattern).MatchString(problem.Error()) }
		if !slices.ContainsFunc(problems, matches) {
			c.Errorf("no check has reported %s", pattern)
		}
		others = slices.DeleteFunc(others, matches)
	}
	if len(others) > 0 {
		c.Errorf("the checks have found more than was planted: %v", errors.Join(others...))
	}
}
