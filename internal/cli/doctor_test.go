package cli

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

// What ACLs hide is reported as not checked: never as a finding, and never as healthy. test/e2e/doctor has the findings.
func TestDoctorOnASecuredCluster(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	ann := s.client("SCRAM", "SASL_SSL", "server")
	r := s.run(ann, "", "doctor", "--timeout", "1m")
	if r.status != 1 || strings.Contains(r.out, "->") || strings.Contains(r.out, "CN=") {
		t.Errorf("%+v", r)
	}
	harness.Contains(t, r.out+r.err, "not checked: disks", "not checked: the quorum", "the result is incomplete")
	if r := s.run(ann, "", "doctor", "--timeout", "1m", "--can-stop", "1"); r.status != 1 {
		t.Errorf("%+v", r)
	}

	s.ok("", "", "acl", "add", "--allow-principal", "User:ann", "--operation", "Describe", "--cluster")
	harness.Until(t, "the hidden topic and the certificate", func() bool {
		out := s.run(ann, "", "doctor", "--timeout", "1m").out
		return strings.Contains(out, "not checked: 1 topic") && strings.Contains(out, "CN=old has expired") &&
			!strings.Contains(out, "secret")
	})
}
