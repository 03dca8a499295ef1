package pod

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestNodeLabelIsReadOrTheErrorGivesARemedy(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer secret" || r.URL.Path != "/api/v1/nodes/machine" {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		fmt.Fprint(w, `{"metadata": {"labels": {"zone": "east-1"}}}`)
	}))
	defer server.Close()
	api := API{Address: server.Listener.Addr().String(), Credentials: t.TempDir()}
	for name, data := range map[string][]byte{
		"token":  []byte("secret\n"),
		"ca.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
	} {
		if err := os.WriteFile(filepath.Join(api.Credentials, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, test := range []struct{ node, label, value, problem string }{
		{"machine", "zone", "east-1", "<nil>"},
		{"machine", "room", "", "has no label room; add the label"},
		{"forbidden", "zone", "", "403 Forbidden; check that the chart's ClusterRoleBinding"},
	} {
		value, err := api.NodeLabel(t.Context(), test.node, test.label)
		if value != test.value || !strings.Contains(fmt.Sprint(err), test.problem) {
			t.Errorf("got %q and the error %v, want %+v", value, err, test)
		}
	}
}
