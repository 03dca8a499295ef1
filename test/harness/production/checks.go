package production

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// patience is how long a check waits for a good result. Some findings of doctor describe the last two minutes.
const patience = 3 * time.Minute

// Check fails the test for each of the [Cluster.Problems]. [Run] calls it after the test, and a test that follows
// several guides may also call it between them.
func (c *Cluster) Check() {
	c.Helper()
	began := time.Now()
	for _, problem := range c.Problems(patience) {
		c.Error(problem)
	}
	c.Logf("the five checks took %v", time.Since(began).Round(time.Second))
}

// Problems runs the five checks on every site, and returns an error for each problem. Each error begins with the
// name of its check:
//
//   - results: every application has its required result;
//   - doctor: `stele doctor --production` is content, at the latest after wait;
//   - drift: `stele apply --check --prune` finds exactly what the test has passed to [Cluster.ExpectDrift];
//   - backup: a new restore point is complete, and `stele backup verify --data` finds no damage;
//   - messages: the site still checks itself, and has sent no message beyond [Cluster.AllowMessages].
func (c *Cluster) Problems(wait time.Duration) (problems []error) {
	c.Helper()
	// The errors stay separate, so that an expected failure cannot excuse another problem in the same message.
	record := func(check string, errs ...error) {
		for _, err := range errs {
			if err != nil {
				problems = append(problems, fmt.Errorf("%s: %w", check, err))
			}
		}
	}
	record("results", c.Suite.VerifyResults())
	heartbeats := map[string]int{}
	for _, site := range c.sites {
		heartbeats[site.Dir] = c.Heartbeats(site)
	}
	for _, site := range c.sites {
		_, err := c.Try(fmt.Sprint("stele doctor --production --wait ", wait, site.Login()))
		record("doctor", err)
		record("drift", c.checkDrift(site)...)
		record("backup", c.checkBackup(site))
	}
	for _, site := range c.sites {
		// A cluster that has stopped checking itself would be quiet too.
		record("messages", harness.PollFor(time.Minute, 100*time.Millisecond, func() error {
			return harness.Expect(c.Heartbeats(site) > heartbeats[site.Dir], "%s sends no heartbeat", site.Dir)
		}))
	}
	record("messages", c.checkMessages()...)
	return problems
}

// ExpectDrift names the differences from cluster.yaml that a guide has caused, in place of those of an earlier call.
// Each is the beginning of "ACTION KIND NAME" for a change in the output of `stele apply --check --prune --output
// json`, such as "delete topic review".
func (c *Cluster) ExpectDrift(changes ...string) { c.expectedDrift = changes }

// checkDrift compares a site with the file of East, because a standby must have the same topics and applications.
func (c *Cluster) checkDrift(site Site) (problems []error) {
	// The command exits with 1 after any drift, which may be expected.
	out, failure := c.Try("stele apply production/cluster.yaml --check --prune --output json" + site.Login())
	var report struct {
		Changes, Kept []struct{ Action, Kind, Name, Detail string }
	}
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&report); err != nil {
		return []error{errors.Join(failure, err)}
	}
	unseen := slices.Clone(c.expectedDrift)
	drift := slices.Concat(report.Changes, report.Kept)
	for _, change := range drift {
		text := strings.Join([]string{change.Action, change.Kind, change.Name, change.Detail}, " ")
		describes := func(expected string) bool { return strings.HasPrefix(text, expected) }
		if !slices.ContainsFunc(c.expectedDrift, describes) {
			problems = append(problems, fmt.Errorf("in %s, apply would %s; want no such change", site.Dir, text))
		}
		unseen = slices.DeleteFunc(unseen, describes)
	}
	if len(unseen) > 0 {
		problems = append(problems, fmt.Errorf("in %s, apply does not report the drift %q", site.Dir, unseen))
	}
	if len(drift) == 0 {
		problems = append(problems, failure)
	}
	return problems
}

func (c *Cluster) checkBackup(site Site) error {
	// Without a new restore point, a short test would verify a backup that has none of its records.
	_, err := c.Try(fmt.Sprintf(`stele backup create check-%[1]d %[2]s
stele backup verify --data %[2]s
stele backup status %[2]s`, time.Now().UnixMilli(), site.Login()))
	return err
}

// AllowMessages accepts the notifications about incidents whose cause is one of doctor's checks, such as broker-down.
// It is for a test that stages such a problem, and that may take long enough for the cluster to report it.
func (c *Cluster) AllowMessages(checks ...string) {
	c.allowedMessages = append(c.allowedMessages, checks...)
}

// AwaitMessage waits for a notification with a status, such as "opened" or "ended", about an incident whose cause is
// one of doctor's checks. It returns the notification's text.
func (c *Cluster) AwaitMessage(status, check string) (text string) {
	c.Helper()
	harness.Eventually(c, waitTimeout, time.Second, func() error {
		for _, m := range c.receiver.received() {
			if m.Status == status && m.Incident.Cause.Check == check {
				text = m.Text
				return nil
			}
		}
		return fmt.Errorf("no message says that %s has %s, got %+v", check, status, c.receiver.received())
	})
	return text
}

// ExpectMessage waits until a site's webhook has been told of a problem, which must happen before the deadline. No other
// message may open an incident of that check. It returns the notification's text.
func (c *Cluster) ExpectMessage(site Site, check string, deadline time.Time) (text string) {
	c.Helper()
	c.AllowMessages(check)
	text = c.AwaitMessage("opened", check)
	c.Logf("%v before the deadline, this message had arrived:\n%s", time.Until(deadline).Round(time.Second), text)
	if time.Now().After(deadline) {
		c.Errorf("the message about %s is late", check)
	}
	c.Cleanup(func() {
		var got []string
		for _, m := range c.receiver.received() {
			if m.Status == "opened" && m.Incident.Cause.Check == check {
				got = append(got, m.site)
			}
		}
		// The receivers of a team also get the messages that are for everybody.
		isForEverybody := site.Dir == East.Dir
		if isForEverybody {
			got = slices.DeleteFunc(got, func(dir string) bool { return dir != site.Dir })
		}
		if !slices.Equal(got, []string{site.Dir}) {
			c.Errorf("the receivers %q were told of %s, want one message to %s", got, check, site.Dir)
		}
	})
	return text
}

func (c *Cluster) checkMessages() (problems []error) {
	for _, m := range c.receiver.received() {
		if check := m.Incident.Cause.Check; !slices.Contains(c.allowedMessages, check) {
			problems = append(problems, fmt.Errorf("got a message about %s, want none: %s\n%s", check, m.Title, m.Text))
		}
	}
	return problems
}
