//go:build packaging

package kubernetes

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/test/harness"
)

const (
	repository = "../../.."
	chart      = "deploy/helm/stele"
	// waitTimeout bounds every wait. It is only reached if a test fails.
	waitTimeout = 8 * time.Minute
)

func TestMain(m *testing.M) {
	if os.Getenv("KUBERNETES_TEST_NODE") == "" {
		fmt.Fprintln(os.Stderr, "these tests change /etc and a Kubernetes cluster; run them with `make kubernetes`")
		os.Exit(2)
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeFile(t *testing.T, path, text string) string {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// release is the Helm release "stele", in a namespace that enforces the restricted Pod Security Standard.
type release struct {
	t         *testing.T
	namespace string // also the name of its storage class
	dir       string
}

// newRelease creates the namespace and the storage class, and installs nothing.
func newRelease(t *testing.T) *release {
	r := &release{t: t, dir: t.TempDir()}
	r.sh("cp %s $KUBECONFIG", os.Getenv("KUBECONFIG"))
	r.namespace = r.create(`{apiVersion: v1, kind: Namespace, metadata: {generateName: test-,
		labels: {pod-security.kubernetes.io/enforce: restricted}}}`)
	r.sh("kubectl config set-context --current --namespace %s", r.namespace)
	r.create(`{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: %s}, allowVolumeExpansion: true,
		provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}`, r.namespace)
	t.Cleanup(func() {
		if t.Failed() {
			state, _ := r.try(`kubectl get pods,jobs,pvc --output wide; kubectl events --types Warning | tail -20
				for pod in $(kubectl get pods --output name); do
					echo "== $pod"; kubectl logs $pod --all-containers --ignore-errors --tail 40 || true
				done`)
			t.Log(state)
		}
		r.sh(`kubectl delete statefulsets,jobs --all; kubectl delete pods --all --now
			kubectl delete namespace %s --wait=false`, r.namespace)
	})
	return r
}

// try runs a shell script in the repository's root, where kubectl and helm use the release's namespace. It returns the
// standard output. An error includes both outputs.
func (r *release) try(format string, args ...any) (string, error) {
	script := fmt.Sprintf(format, args...)
	cmd := exec.Command("timeout", fmt.Sprint(waitTimeout.Seconds()), "bash", "-e", "-o", "pipefail", "-c", script)
	var stderr strings.Builder
	cmd.Dir, cmd.Stderr = repository, &stderr
	cmd.Env = append(os.Environ(), "KUBECONFIG="+filepath.Join(r.dir, "kubeconfig"))
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", script, err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (r *release) sh(format string, args ...any) string {
	r.t.Helper()
	out, err := r.try(format, args...)
	must(r.t, err)
	return out
}

// create creates an object from YAML in flow style, and returns its name.
func (r *release) create(format string, args ...any) string {
	r.t.Helper()
	return r.sh("kubectl create --output 'jsonpath={.metadata.name}' --filename - <<'END'\n---\n%s\nEND", fmt.Sprintf(format, args...))
}

// get returns fields of objects, as a JSONPath template selects them.
func (r *release) get(objects, template string) string {
	r.t.Helper()
	return r.sh("kubectl get %s --output 'jsonpath=%s'", objects, template)
}

func (r *release) await(objects, template, want string) {
	r.t.Helper()
	harness.Eventually(r.t, waitTimeout, 2*time.Second, func() error {
		got := r.get(objects+" --ignore-not-found", template)
		return harness.Expect(got == want, "%s of %s is %q, want %q", template, objects, got, want)
	})
}

// addVolumes provides empty volumes. A pod is pending until there is one for it.
func (r *release) addVolumes(count int) {
	for range count {
		dir, err := os.MkdirTemp("/var/lib", "volume")
		must(r.t, err)
		must(r.t, os.Mkdir(filepath.Join(dir, "lost+found"), 0o700))
		r.create(`{apiVersion: v1, kind: PersistentVolume, metadata: {generateName: volume-}, spec: {storageClassName: %s,
			capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce], local: {path: %s}, nodeAffinity: {required:
			{nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}}}`, r.namespace, dir)
	}
}

// install installs the chart with values in YAML, without waiting for it. The pods request little, so that they fit on a small host.
func (r *release) install(values string) {
	r.t.Helper()
	r.sh("helm install stele %s --values %s --set persistence.storageClass=%s --set-json '%s'", chart,
		writeFile(r.t, filepath.Join(r.dir, "values.yaml"), values), r.namespace,
		`resources.requests={"cpu": "10m", "memory": "64Mi"}`)
}

func (r *release) tryUpgrade(values string) error {
	_, err := r.try("helm upgrade stele %s --reuse-values --set '%s'", chart, values)
	return err
}

// upgrade changes values, given as for --set, and waits for the result.
func (r *release) upgrade(values string) {
	r.t.Helper()
	must(r.t, r.tryUpgrade(values))
	r.awaitRollout()
}

// awaitRollout runs the waits that the chart's notes recommend.
func (r *release) awaitRollout() {
	r.t.Helper()
	r.sh("helm get notes stele | grep -E 'kubectl .* (rollout|wait) ' | bash -e")
}

// stele runs a command in the first pod.
func (r *release) stele(arguments string) string {
	r.t.Helper()
	return r.sh("kubectl exec stele-0 -- stele %s", arguments)
}

func (r *release) secret(name string) map[string][]byte {
	r.t.Helper()
	var data map[string][]byte
	must(r.t, json.Unmarshal([]byte(r.get("secret "+name, "{.data}")), &data))
	return data
}

// podIDs changes whenever a pod is replaced, or its node restarts.
func (r *release) podIDs() string {
	return r.get("pods --selector app.kubernetes.io/name=stele", "{.items[*].status.containerStatuses[0].containerID}")
}

func (r *release) service() string { return "stele." + r.namespace + ".svc.cluster.local:9092" }

// loginFile writes the client file of a user, and returns its path.
func (r *release) loginFile(user string, password, ca []byte) string {
	dir := r.t.TempDir()
	return writeFile(r.t, filepath.Join(dir, "client.properties"), fmt.Sprintf(`security.protocol=SASL_SSL
		ssl.truststore.type=PEM
		ssl.truststore.location=%s
		sasl.mechanism=SCRAM-SHA-512
		sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=%q password=%q;`,
		writeFile(r.t, filepath.Join(dir, "ca.crt"), string(ca)), user, password))
}

// connect returns a client with the settings in a file. With os.DevNull it uses neither TLS nor SASL.
func (r *release) connect(address, file string) *kgo.Client {
	config, err := clientconfig.Load(file)
	must(r.t, err)
	r.t.Cleanup(config.Close)
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.Dialer(config.Dial), kgo.SASL(config.SASL...))
	must(r.t, err)
	r.t.Cleanup(client.Close)
	return client
}

// awaitMembers waits until exactly the first brokers have replicas, and the first voters vote.
func (r *release) awaitMembers(client *kgo.Client, brokerCount, voters int) {
	r.t.Helper()
	ids := []int32{0, 1, 2, 3, 4}
	harness.Eventually(r.t, waitTimeout, 2*time.Second, func() error {
		quorum, err := brokers.RequestQuorum(r.t.Context(), client)
		if err != nil {
			return err
		}
		topics, err := kadm.NewClient(client).ListTopicsWithInternal(r.t.Context())
		if err != nil {
			return err
		}
		var holding, voting []int32
		topics.EachPartition(func(p kadm.PartitionDetail) { holding = append(holding, p.Replicas...) })
		for _, voter := range quorum.CurrentVoters {
			voting = append(voting, voter.ReplicaID)
		}
		slices.Sort(holding)
		holding = slices.Compact(holding)
		slices.Sort(voting)
		return harness.Expect(slices.Equal(holding, ids[:brokerCount]) && slices.Equal(voting, ids[:voters]),
			"the brokers %v have replicas and the nodes %v vote, want %d brokers and %d voters", holding, voting, brokerCount, voters)
	})
}

// awaitDurableTopics waits until all topics, the internal ones too, have three replicas in sync, a minimum ISR of 2, and
// synced writes.
func (r *release) awaitDurableTopics(client *kgo.Client) {
	r.t.Helper()
	harness.Eventually(r.t, waitTimeout, 2*time.Second, func() error {
		topics, err := kadm.NewClient(client).ListTopicsWithInternal(r.t.Context())
		if err != nil {
			return err
		}
		for _, topic := range topics {
			for _, p := range topic.Partitions {
				if len(p.ISR) != 3 {
					return fmt.Errorf("%s-%d has the ISR %v, want three replicas", p.Topic, p.Partition, p.ISR)
				}
			}
		}
		delete(topics, "__stele_events") // it must record outages too, so its minimum is always 1
		described, err := kadm.NewClient(client).DescribeTopicConfigs(r.t.Context(), topics.Names()...)
		for _, topic := range described {
			settings := map[string]string{}
			for _, setting := range topic.Configs {
				settings[setting.Key] = setting.MaybeValue()
			}
			minISR, flush := settings["min.insync.replicas"], settings["flush.messages"]
			if minISR != "2" || flush != "1" {
				return fmt.Errorf("%s has min.insync.replicas=%s and flush.messages=%s, want 2 and 1", topic.Name, minISR, flush)
			}
		}
		return err
	})
}
