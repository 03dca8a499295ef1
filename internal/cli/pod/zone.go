// Package pod does the work of the Helm chart that templates cannot do. The image has no shell, so the chart runs it as
// `stele pod`.
//
// [API.NodeLabel] finds the rack of a pod before its node starts. [Converge] brings a running cluster to the size in the
// chart's values.
package pod

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const apiTimeout = 30 * time.Second

// API is the API server of Kubernetes, as a pod reaches it.
type API struct {
	// Address is host:port.
	Address string
	// Credentials is the directory with the files token and ca.crt of the pod's service account.
	Credentials string
}

// NodeLabel returns the value of a label of a Kubernetes node. A missing or empty label is an error.
func (a API) NodeLabel(ctx context.Context, node, label string) (string, error) {
	var object struct {
		Metadata struct{ Labels map[string]string }
	}
	if err := a.get(ctx, "/api/v1/nodes/"+url.PathEscape(node), &object); err != nil {
		return "", fmt.Errorf("read the labels of the Kubernetes node %s: %w", node, err)
	}
	value := object.Metadata.Labels[label]
	if value == "" {
		// A broker without a rack would look like a zone of its own, and two replicas could end up in one real zone.
		return "", fmt.Errorf("the Kubernetes node %s has no label %s; add the label, or change racks.nodeLabel", node, label)
	}
	return value, nil
}

func (a API) get(ctx context.Context, path string, object any) error {
	token, err := os.ReadFile(filepath.Join(a.Credentials, "token"))
	if err != nil {
		return err
	}
	authority, err := os.ReadFile(filepath.Join(a.Credentials, "ca.crt"))
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	client := http.Client{
		Timeout:   apiTimeout,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true},
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+a.Address+path, nil)
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("the API server responded with %s; check that the chart's ClusterRoleBinding exists", resp.Status)
	}
	return json.NewDecoder(resp.Body).Decode(object)
}
