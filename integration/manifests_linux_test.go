package integration

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"chainmail/internal/test/testenv"

	"go.yaml.in/yaml/v3"
)

// TestChartAsManifests renders the chart without access to the cluster, and applies it without Helm.
func TestChartAsManifests(t *testing.T) {
	testenv.SkipUnlessSoak(t)
	r := newRelease(t)
	const values = "image=shop,command=shop,publicPort=8080,zoneLabel=" + zoneLabel
	const scaled = values + ",existingSecret=chainmail,replicas="
	r.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")

	t.Log("as Argo CD does: the install, 3 to 5, and 5 to 4")
	r.sync(r.render(values))
	r.connect()
	r.expectRing(3)
	r.checkServiceNames()
	r.render(values)
	r.runAndFail("kubectl apply --dry-run=server -f ~/chainmail.yaml", "set existingSecret=chainmail")
	verifyLoad := r.startLoad()
	r.sync(r.render(scaled + "5"))
	r.expectRing(5)
	r.expectZones(1, 2, 2)
	r.sync(r.render(scaled + "4"))
	r.expectRing(4)

	t.Log("with kubectl: 4 to 5, and 5 to 3")
	apply := code(t, "../deploy/README.md", "Argo CD and kubectl", "sh")
	r.render(scaled + "5")
	r.run(apply)
	r.expectRing(5)
	r.render(scaled + "3")
	r.exec(0, "", "limits", "--rate", "1KiB")
	r.run("kubectl delete job chainmail-scale")
	for _, flags := range []string{"", "--force", "--server-side --force-conflicts"} {
		r.runAndFail("kubectl apply -f ~/chainmail.yaml "+flags, "the Job chainmail-scale sets their number")
		r.awaitChange()
	}
	r.expectStops(1)
	r.exec(0, "", "limits", "--rate", "0")
	r.run(apply)
	r.expectRing(3)
	r.expectStops(3)
	r.expectZones(1, 1, 1)
	verifyLoad()

	r.restartAllWithoutOneVolume()
}

// The chart can be part of another one, even twice, and all its objects still have different names.
func TestChartInParentChart(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	helm, parent := testenv.Program(t, "helm"), t.TempDir()
	err := errors.Join(os.CopyFS(parent+"/charts/chainmail", os.DirFS("../deploy/chart")),
		os.WriteFile(parent+"/Chart.yaml", []byte(`
apiVersion: v2
name: shop
version: 1.0.0
dependencies:
  - {name: chainmail, version: "*", condition: chainmail.enabled}
  - {name: chainmail, version: "*", alias: second}
`), 0o600),
		os.WriteFile(parent+"/values.yaml", []byte(`
global: {domain: example.com}
second: {image: x}
chainmail:
  enabled: true
  image: x
  publicPort: 8080
  zoneLabel: rack
  backup: {to: /own-backups, keep: 0, existingSecret: own-keys}
  bootstrap: {from: /own-backups/old, asOf: "2027-01-05T14:00:00Z"}
  podLabels: {team: own-label}
  podAnnotations: {mesh: own-annotation}
  scaleJob: {podLabels: {team: job-label}, podAnnotations: {mesh: job-annotation}}
  serviceAccount: {name: own-account, annotations: {role: own-role}}
  serviceMonitor: {enabled: true, labels: {release: own-prometheus}}
`), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(helm, "lint", "--strict", "../deploy/chart", "--set", "image=x").CombinedOutput(); err != nil {
		t.Fatalf("helm lint: %v\n%s", err, out)
	}
	texts := map[string]string{}
	for _, m := range renderChart(t, "shop", parent) {
		id := m.Kind + "/" + m.Metadata.Name
		if texts[id] != "" {
			t.Errorf("got %s twice, of which Argo CD keeps only the last", id)
		}
		texts[id] = m.text
	}
	for id, wants := range map[string][]string{
		"StatefulSet/shop-chainmail": {"own-label", "own-annotation", "own-account", `to = "/own-backups"`, `keep = "0"`,
			`secretName: "own-keys"`, "CLUSTER_AWS_KEYS_DIR", `= "/own-backups/old"`, `= "2027-01-05T14:00:00Z"`},
		"StatefulSet/shop-second":       {"serviceAccountName: \"shop-second\""},
		"Job/shop-chainmail-scale":      {"job-label", "job-annotation"},
		"ServiceAccount/own-account":    {"own-role"},
		"ServiceMonitor/shop-chainmail": {"own-prometheus"},
	} {
		for _, want := range wants {
			if !strings.Contains(texts[id], want) {
				t.Errorf("got no %s in %s:\n%s", want, id, texts[id])
			}
		}
	}
}

// manifest is one rendered object.
type manifest struct {
	Kind     string
	Metadata struct {
		Name        string
		Annotations map[string]string
	}
	text string
}

func (m manifest) wave() int {
	n, _ := strconv.Atoi(m.Metadata.Annotations["argocd.argoproj.io/sync-wave"])
	return n
}

// renderChart runs helm template with args.
func renderChart(t *testing.T, args ...string) (all []manifest) {
	t.Helper()
	out, err := exec.Command("helm", append([]string{"template"}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("helm template: %v\n%s", err, out)
	}
	for text := range strings.SplitSeq(string(out), "\n---") {
		m := manifest{text: text}
		if err := yaml.Unmarshal([]byte(text), &m); err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
		all = append(all, m)
	}
	return all
}

// render renders the chart, and also writes the result to ~/chainmail.yaml.
func (r *release) render(values string) []manifest {
	all := renderChart(r.t, "chainmail", "../deploy/chart", "--set", values)
	r.writeManifests(all)
	return all
}

func (r *release) writeManifests(all []manifest) {
	var texts []string
	for _, m := range all {
		texts = append(texts, m.text)
	}
	r.must(os.WriteFile(r.dir+"/chainmail.yaml", []byte(strings.Join(texts, "\n---\n")), 0o600))
}

// sync applies manifests in the order of Argo CD: a dry run, the waves with their Sync hooks, and the
// PostSync hooks once the rest is healthy.
func (r *release) sync(all []manifest) {
	const apply = "kubectl apply --server-side --force-conflicts --field-manager argocd-controller -f ~/chainmail.yaml"
	phases := func(m manifest) []string {
		return strings.Split(cmp.Or(m.Metadata.Annotations["argocd.argoproj.io/hook"], "Sync"), ",")
	}
	isHook := func(m manifest) bool { return m.Metadata.Annotations["helm.sh/hook"] != "" }
	r.writeManifests(slices.DeleteFunc(slices.Clone(all), isHook))
	r.run(apply + " --dry-run=server")
	for _, phase := range []string{"Sync", "PostSync"} {
		waves := map[int][]manifest{}
		for _, m := range all {
			if slices.Contains(phases(m), phase) {
				waves[m.wave()] = append(waves[m.wave()], m)
			}
		}
		for _, wave := range slices.Sorted(maps.Keys(waves)) {
			r.writeManifests(waves[wave])
			if slices.ContainsFunc(waves[wave], isHook) {
				r.run("kubectl delete job chainmail-scale --ignore-not-found; " + apply)
				r.run("kubectl wait job/chainmail-scale --for condition=Complete --timeout 10m")
			} else {
				r.run(apply)
			}
		}
		r.run("kubectl rollout status statefulset/chainmail --timeout 10m")
	}
}

// checkServiceNames checks that a member's certificate and its API accept the names of the Service.
// It reads the metrics as the ServiceMonitor does.
func (r *release) checkServiceNames() {
	client := &http.Client{Transport: r.transport}
	defer client.CloseIdleConnections()
	for _, suffix := range []string{"", ".default", ".default.svc", ".default.svc.cluster.local"} {
		q, _ := http.NewRequestWithContext(waitContext(r.t), "GET", "https://chainmail"+suffix+":8620/metrics", nil)
		q.Header.Set("Authorization", "Bearer "+r.secretValue(secretRef{Name: "chainmail", Key: "read-token"}))
		resp, err := client.Do(q)
		r.must(err)
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			r.t.Errorf("got %s from %s, want the metrics", body, q.URL)
		}
	}
}

// expectZones checks that each member of the ring has the zone of its node, and how many each zone has.
func (r *release) expectZones(want ...int) {
	r.t.Helper()
	counts := map[string]int{}
	for _, m := range r.placement().Base {
		if p, _ := r.find(m.ID); m.Zone != nodeZones[p.Spec.NodeName] {
			r.t.Errorf("got the zone %q for %s, want that of node %s", m.Zone, m.ID, p.Spec.NodeName)
		}
		counts[m.Zone]++
	}
	if !slices.Equal(slices.Sorted(maps.Values(counts)), want) {
		r.t.Errorf("got the zones %v, want the sizes %v", counts, want)
	}
}

// restartAllWithoutOneVolume plays a power failure that destroys the volume of the last of three members.
func (r *release) restartAllWithoutOneVolume() {
	t := r.t
	t.Log("a member is down, so a rolling update waits")
	r.exec(0, "", "kv", "put", "greeting", "hello")
	r.signal("chainmail-2", syscall.SIGSTOP)
	r.exec(exitUnhealthy, "chainmail-2", "status")
	first, _ := r.find("chainmail-0")
	const exitGaveUp = 6
	r.exec(exitGaveUp, "chainmail-2", append(first.Spec.Containers[0].Lifecycle.PreStop.Exec.Command[1:], "--delay=0", "--timeout=2s")...)

	t.Log("all pods restart, and one volume is lost")
	r.run(`kubectl delete pv "$(kubectl get pvc data-chainmail-2 -o 'jsonpath={.spec.volumeName}')"`)
	r.run("kubectl wait pvc/data-chainmail-2 --for 'jsonpath={.status.phase}=Lost'")
	r.signal("chainmail-0", syscall.SIGSTOP)
	r.signal("chainmail-1", syscall.SIGSTOP)
	r.update(func() { r.onDelete = func(name string, _ func() error) { r.signal(name, syscall.SIGKILL) } })
	r.deleteRecreated("pod/chainmail-0 pod/chainmail-1 pod/chainmail-2")
	r.awaitEndpoints("chainmail-public", "chainmail-0", "chainmail-1")
	r.awaitEndpoints("chainmail", "chainmail-0", "chainmail-1")
	r.exec(0, "hello", "kv", "get", "greeting")

	t.Log("the member fills a new volume in its zone")
	r.deleteRecreated("pvc/data-chainmail-2 pod/chainmail-2")
	r.awaitEndpoints("chainmail-public", "chainmail-0", "chainmail-1", "chainmail-2")
	r.exec(0, "", "status")
	r.expectZones(1, 1, 1)
}

func (r *release) signal(name string, signal os.Signal) {
	p, _ := r.find(name)
	if err := p.process.Signal(signal); err != nil {
		r.t.Error(err)
	}
}

// awaitEndpoints waits until a Service sends its connections to the newest pods with the given names.
func (r *release) awaitEndpoints(service string, names ...string) {
	r.t.Helper()
	r.await(fmt.Sprint(service, " has the endpoints ", names), func() error {
		var list struct {
			Items []struct {
				Endpoints []struct {
					Conditions struct{ Ready bool }
					TargetRef  struct{ Name, UID string }
				}
			}
		}
		const path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?labelSelector=kubernetes.io/service-name="
		r.must(r.request("GET", path+service, nil, &list))
		var got []string
		for _, slice := range list.Items {
			for _, e := range slice.Endpoints {
				if p, _ := r.find(e.TargetRef.Name); e.Conditions.Ready && p.Metadata.UID == e.TargetRef.UID && !p.isDeleted {
					got = append(got, e.TargetRef.Name)
				}
			}
		}
		if slices.Sort(got); !slices.Equal(got, names) {
			return fmt.Errorf("it has %v", got)
		}
		return nil
	})
}
