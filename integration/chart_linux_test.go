package integration

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"chainmail/cmd/cluster/demo/navaids"
	"chainmail/coordinator/membership"
	"chainmail/integration/internal/member/types"
	"chainmail/internal/api"
	"chainmail/internal/demo/load"
	"chainmail/internal/rows"
	"chainmail/internal/test/testenv"
	"chainmail/internal/transfer"
)

const (
	helmUpgrade = "helm upgrade chainmail deploy/chart --reuse-values --timeout 10m "
	firstPodURL = "https://chainmail-0.chainmail-headless.default.svc:8620"
)

// TestChart installs deploy/chart, and changes it under load. It does not run in parallel, because
// its calls must succeed within the default timeout.
func TestChart(t *testing.T) {
	testenv.SkipUnlessSoak(t)
	r := newRelease(t)
	r.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
	r.run(code(t, "../deploy/README.md", "Kubernetes", "sh"))
	r.connect()
	r.expectRing(3)
	verifyLoad := r.startLoad()

	t.Log("a rolling update that fails ends at its first pod")
	r.runAndFail(helmUpgrade+"--set config=nonsense --wait --timeout 15s", "UPGRADE FAILED")
	r.expectStops(1)

	t.Log("a rolling update to the image of an application")
	r.run(helmUpgrade + `--set image=shop,command=shop,publicPort=8080,env[0].name=WITH_PINNED,env[0].value=on ` +
		`--set-literal 'config=log_level = "info"'`)
	r.expectRing(3)
	r.expectStops(4)
	r.expectChanges(1)
	first, _ := r.find("chainmail-0")
	if got, err := r.client.Head("http://" + first.sandbox.addr + ":8080/hello"); err != nil || got.StatusCode != http.StatusOK {
		t.Errorf("got %v, %v from the application's port, want status 200", got, err)
	}

	t.Log("3 to 7")
	r.run(code(t, "../deploy/README.md", "Scale on Kubernetes", "sh"))
	r.expectRing(7)
	r.expectChanges(2)

	t.Log("refusals")
	for _, command := range []string{
		"kubectl scale statefulset chainmail --replicas 3", "kubectl scale statefulset chainmail --replicas 0",
		"kubectl scale statefulset chainmail --replicas 8", `kubectl patch statefulset chainmail -p '{"spec": {"replicas": 3}}'`,
		helmUpgrade + "--set replicas=3 --no-hooks --force-conflicts",
	} {
		r.runAndFail(command, "the Job chainmail-scale sets their number")
	}
	r.runAndFail(`kubectl patch statefulset chainmail -p '{"spec": {"ordinals": {"start": 4}}}'`, "numbered from 0")
	r.runAndFail("helm upgrade chainmail deploy/chart --set replicas=3", "needs --reuse-values")
	r.runAndFail(helmUpgrade+"--set replicas=2", "needs 3 members")
	r.runAndFail(helmUpgrade+"--set replicaCount=7", "replicaCount")
	r.failPlanCheck()
	r.expectRing(7)
	r.expectStops(4)

	t.Log("7 to 3, interrupted and repeated")
	r.interrupt("replicas=3", syscall.SIGINT)
	r.expectStops(4)
	r.exec(0, "", "limits", "--rate", "0")
	r.run(helmUpgrade + "--set replicas=3")
	r.expectRing(3)
	r.expectStops(8)
	r.expectChanges(3)

	t.Log("3 to 7 with the old volumes, killed and rolled back, killed and repeated")
	r.interrupt("replicas=7", syscall.SIGKILL)
	r.run("helm rollback chainmail")
	r.expectRing(3)
	r.interrupt("replicas=7", syscall.SIGKILL)
	r.runAndFail(helmUpgrade+"--set replicas=7", "in progress")
	r.exec(0, "", "limits", "--rate", "0")
	r.run("kubectl delete secret -l 'owner=helm,name=chainmail,status in (pending-upgrade,pending-rollback)'")
	r.run(helmUpgrade + "--set replicas=7 --wait")
	r.expectRing(7)

	t.Log("a new schema version")
	users := api.NewClient([]string{firstPodURL}, r.token, r.transport.Clone())
	t.Cleanup(users.Close)
	r.must(users.Refresh(waitContext(t)))
	verifySignUps := startSignUps(t, users, 1000)
	r.run(helmUpgrade + "--wait --set env[0].name=" + types.LaterSchemaVariable + ",env[0].value=on")
	r.expectRing(7)
	verifySignUps()

	t.Log("7 to 4, with a rolling update")
	r.run(helmUpgrade + "--set replicas=4,config=")
	r.expectRing(4)
	verifyLoad()
}

// The data survives the deletion of the release, of the StatefulSet, and of a pod.
func TestChartAfterDeletions(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	r := newRelease(t)
	r.update(func() { r.onDelete = func(string, func() error) {} })
	const install = "helm install chainmail deploy/chart --set image=chainmail,replicas=5"
	r.run(install)
	r.connect()
	r.expectRing(5)
	r.exec(0, "", "kv", "put", "greeting", "hello")
	r.run("helm uninstall chainmail")
	r.run("kubectl wait pod --all --for delete --timeout 10m")
	r.runAndFail(install+",replicas=3", "install with replicas=5")
	r.run(install)
	r.expectRing(5)

	r.update(func() { r.onDelete = r.checkStop })
	r.run("kubectl delete statefulset chainmail --cascade=orphan")
	r.run(helmUpgrade + "--set replicas=3")
	r.expectRing(3)

	r.run("kubectl delete serviceaccount chainmail-scale") // as before a parent chart enables this one
	r.run(helmUpgrade + "--set updateStrategy.type=OnDelete,config=#new")
	r.deleteRecreated("pod/chainmail-1")
	r.run("kubectl wait statefulset/chainmail --for 'jsonpath={.status.updatedReplicas}=1'")
	r.run("kubectl wait pod/chainmail-1 --for condition=Ready --timeout 10m")
	r.expectStops(3)
	r.run(helmUpgrade + "--set updateStrategy.type=RollingUpdate")
	r.expectRing(3)
	r.expectStops(5)
	r.exec(0, "hello", "kv", "get", "greeting")
}

// The scheduler spreads new pods evenly, and places a deleted one again however uneven the spread has become.
func TestChartSpread(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	r := &release{kubelet: &kubelet{controlPlane: startControlPlane(t)}} // no pod runs
	const apply = "helm template chainmail deploy/chart -s templates/serviceaccount.yaml -s templates/statefulset.yaml " +
		"--set image=x,zoneLabel=%s,replicas=%d | kubectl apply -f -"
	const deletePods = "kubectl delete pod --force "

	t.Log("without zones: an install, and the loss of a machine while one in another zone is empty")
	r.run("kubectl taint node a3 a4 c1 down:NoSchedule")
	r.run(fmt.Sprintf(apply, "", 3))
	r.awaitNodes("a1", "a2", "b1")
	r.run("kubectl taint node c1 down-; kubectl taint node a1 down:NoSchedule; " + deletePods + "--field-selector spec.nodeName=a1")
	r.awaitNodes("a2", "a2", "b1")
	r.run("kubectl delete statefulset chainmail; " + deletePods + "--all; kubectl delete pvc --all; kubectl taint node a1 a3 a4 down-")

	t.Log("with zones: an install, and growth")
	r.run(fmt.Sprintf(apply, zoneLabel, 3))
	r.awaitNodes("a", "b", "c")
	r.run(fmt.Sprintf(apply, zoneLabel, 6))
	r.awaitNodes("a", "a", "b", "b", "c", "c")

	t.Log("two zones are down")
	r.run("kubectl taint node b1 c1 down:NoSchedule; " + deletePods + "--all")
	r.awaitNodes("a", "a")
	r.run(fmt.Sprintf(apply, zoneLabel, 8))
	r.awaitNodes("a", "a", "a", "a")

	t.Log("the zones are uneven")
	r.run("kubectl taint node b1 c1 down-; " + deletePods + "--all")
	r.awaitNodes("a", "a", "a", "a", "b", "b", "c", "c")
}

// awaitNodes waits until the sorted nodes of the scheduled pods begin with the given prefixes.
func (r *release) awaitNodes(want ...string) {
	r.t.Helper()
	r.await(fmt.Sprint("the pods are on ", want), func() error {
		var list struct{ Items []pod }
		r.must(errors.Join(r.provisionVolumes(), r.request("GET", defaultNamespace+"pods", nil, &list)))
		var got []string
		for _, p := range list.Items {
			if p.Spec.NodeName != "" && p.Metadata.DeletionTimestamp == "" {
				got = append(got, p.Spec.NodeName)
			}
		}
		slices.Sort(got)
		if !slices.EqualFunc(got, want, strings.HasPrefix) {
			return fmt.Errorf("they are on %v", got)
		}
		return nil
	})
}

// The probe and the hook of a pod work with an operator's token that is newer than the pod.
func TestChartAfterRotation(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const exitFailed, exitGaveUp = 1, 6
	r := newRelease(t)
	r.run("helm install chainmail deploy/chart --set image=chainmail,zoneLabel=" + zoneLabel)
	r.connect()
	r.run(binary + ` token ~/new.token operate
		kubectl patch secret chainmail -p "{\"data\": {\"token\": \"$(base64 -w0 ~/new.token)\"}}"`)
	r.run("helm upgrade chainmail deploy/chart --reuse-values --no-hooks")
	for i := range 3 { // as the kubelet does a minute later
		p, _ := r.find(fmt.Sprint("chainmail-", i))
		r.prepareVolume(&p, p.Spec.Volumes[slices.IndexFunc(p.Spec.Volumes, func(v volumeSpec) bool { return v.Name == "acl" })])
	}
	r.exec(exitFailed, "the token is not valid", "members", "--token", r.token)

	first, _ := r.find("chainmail-0")
	main := first.Spec.Containers[0]
	running := r.containerOf(&first, main)
	running.env = append(running.env, "CLUSTER_TOKEN="+r.token) // a variable keeps its value
	running.run(0, "", main.StartupProbe.Exec.Command...)
	hook := slices.Concat(main.Lifecycle.PreStop.Exec.Command, []string{"--delay=0", "--timeout=3s"})
	running.run(0, "may stop", hook...)
	r.run(helmUpgrade)
	r.signal("chainmail-2", syscall.SIGSTOP)
	running.run(exitGaveUp, "chainmail-2", hook...)
	r.signal("chainmail-2", syscall.SIGCONT)
}

// release is the chart under the name chainmail, in a Kubernetes of its own.
type release struct {
	*kubelet
	transport *http.Transport // reaches pods by their names
	token     string
	members   *api.Client
	stops     atomic.Int32 // pods of members that were deleted
}

func newRelease(t *testing.T) *release {
	c := startControlPlane(t)
	ours, theirs := buildImage(t), buildImage(t)
	application, err := ownBinary()
	c.must(err)
	c.must(os.Remove(theirs.root + "/usr/local/bin/cluster"))
	c.must(exec.Command("cp", application, theirs.root+"/usr/local/bin/shop").Run())
	r := &release{kubelet: startKubelet(c, map[string]image{"chainmail": ours, "shop": theirs})}
	r.update(func() { r.onDelete = r.checkStop })
	return r
}

// connect creates a client from the release's Secret.
func (r *release) connect() {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(r.secretValue(secretRef{Name: "chainmail", Key: "ca.pem"})))
	r.token = r.secretValue(secretRef{Name: "chainmail", Key: "token"})
	r.transport = &http.Transport{DialTLSContext: func(_ context.Context, _, addr string) (net.Conn, error) {
		host, port, _ := net.SplitHostPort(addr)
		name, _, _ := strings.Cut(host, ".")
		if name == "chainmail" { // the Service
			name = "chainmail-0"
		}
		p, _ := r.find(name)
		conn, err := r.dial(0, p.sandbox.addr+":"+port)
		if err != nil {
			return nil, err
		}
		return tls.Client(conn, &tls.Config{RootCAs: roots, ServerName: host}), nil
	}}
	r.members = api.NewClient([]string{firstPodURL}, r.token, r.transport.Clone())
	r.t.Cleanup(r.members.Close)
}

func (r *release) startLoad() (verify func()) {
	all, _, err := rows.Read(bytes.NewReader(navaids.CSV), "navaids.csv", "id")
	r.must(err)
	_, err = transfer.PutValues(waitContext(r.t), r.members, all, callTimeout, func(int) {})
	r.must(err)
	l := load.Start(r.t.Context(), load.Config{Endpoints: []string{firstPodURL}, Transport: r.transport, Token: r.token,
		Counters: 200, Rows: all, Writers: 4, Readers: 4, Interval: 20 * time.Millisecond})
	return func() {
		l.Stop()
		got, err := l.Verify(waitContext(r.t), []string{firstPodURL}, func(int) {})
		r.must(err)
		r.t.Logf("the load: %+v", got)
		if got.Lost+got.WrongReads+got.Unanswered > 0 || len(got.Errors) > 0 || got.Acknowledged == 0 || got.Verified != len(all) {
			r.t.Error("want no error, and no lost write")
		}
	}
}

func (r *release) run(script string) {
	r.t.Helper()
	if out, err := r.command("sh", "-ec", script).CombinedOutput(); err != nil {
		r.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// deleteRecreated deletes objects that a controller creates again, and waits until the old ones are gone.
// kubectl can wait forever for that, if the new object appears just before its watch begins.
func (r *release) deleteRecreated(objects string) {
	r.t.Helper()
	uids := func() ([]string, error) {
		script := "kubectl get --ignore-not-found --no-headers -o custom-columns=:.metadata.uid " + objects
		out, err := r.command("sh", "-ec", script).Output()
		return strings.Fields(string(out)), err
	}
	old, err := uids()
	r.must(err)
	r.run("kubectl delete --wait=false " + objects)
	r.await("the deletion of "+objects, func() error {
		present, err := uids()
		if slices.ContainsFunc(present, func(uid string) bool { return slices.Contains(old, uid) }) {
			return fmt.Errorf("some of %v remain", old)
		}
		return err
	})
}

func (r *release) runAndFail(script, want string) {
	r.t.Helper()
	if out, err := r.command("sh", "-ec", script).CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
		r.t.Fatalf("%s: got %v and %s, want a failure with %q", script, err, out, want)
	}
}

// exec runs the binary of the first member in its container; see container.run.
func (r *release) exec(code int, words string, args ...string) {
	r.t.Helper()
	p, _ := r.find("chainmail-0")
	main := p.Spec.Containers[0]
	r.containerOf(&p, main).run(code, words, slices.Concat(main.Command, args)...)
}

func (r *release) placement() *membership.Placement {
	r.t.Helper()
	_, err := api.GetCurrentStatus.Call(waitContext(r.t), r.members, nil)
	r.must(err)
	p, err := api.GetPlacement.Call(waitContext(r.t), r.members, nil)
	r.must(err)
	return &p
}

// checkStop checks that the pod of a member may end. Either it has handed over before its deletion,
// or it will be replaced, and the rest of the ring is up after its preStop hook.
func (r *release) checkStop(name string, preStop func() error) {
	r.stops.Add(1)
	var set struct{ Spec struct{ Replicas int } }
	r.must(r.request("GET", "/apis/apps/v1/namespaces/default/statefulsets/chainmail", nil, &set))
	isReplaced := name < fmt.Sprint("chainmail-", set.Spec.Replicas)
	hasKeys := func(m membership.Member) bool { return m.State != membership.Standby && m.State != membership.Left }
	if m, isKnown := r.placement().Record(name); isKnown && hasKeys(m) && !isReplaced {
		r.t.Errorf("%s ends while it is %s", name, m.StateText())
	}
	if err := preStop(); err != nil {
		r.t.Errorf("the preStop hook of %s: %v", name, err)
	}
	for _, m := range r.placement().Members {
		if hasKeys(m) && m.ID != name && isReplaced && (m.Down || m.Phase != membership.Serving) {
			r.t.Errorf("%s restarts while %s does not serve", name, m.ID)
		}
	}
}

// expectRing checks that the ring has n members by now, and waits until the pods are the same.
func (r *release) expectRing(n int) {
	r.t.Helper()
	if p := r.placement(); len(p.Base) != n || p.Running != nil {
		r.t.Fatalf("got the ring %v and the change %v, want %d members and none", p.Base, p.Running, n)
	}
	r.run("kubectl rollout status statefulset/chainmail --timeout 10m")
	r.run(fmt.Sprintf("kubectl wait statefulset/chainmail --for 'jsonpath={.status.replicas}=%d' --timeout 10m", n))
}

func (r *release) expectStops(want int32) {
	r.t.Helper()
	if got := r.stops.Load(); got != want {
		r.t.Fatalf("got %d stopped pods so far, want %d", got, want)
	}
}

// expectChanges checks the number of changes so far, with the one that has formed the ring.
func (r *release) expectChanges(want int) {
	r.t.Helper()
	if got := r.placement().Changes(); len(got) != want {
		r.t.Fatalf("got the changes %+v, want %d", got, want)
	}
}

// failPlanCheck tries to scale down a member that has a pinned key.
func (r *release) failPlanCheck() {
	const key, exitPreflight = "k@chainmail-6", 7
	plan := []string{"change", "plan", "--remove", "chainmail-6"}
	r.exec(0, "", "actors", "ask", "pinned", key, "touch")
	r.exec(exitPreflight, "pinned", plan...)
	r.runAndFail(helmUpgrade+"--set replicas=3", "pre-upgrade")
	job, _ := r.find("chainmail-scale")
	if got, want := readFile(r.t, job.sandbox.root+"/log"), "would be lost with chainmail-6"; !strings.Contains(got, want) {
		r.t.Errorf("got the log %s, want %q", got, want)
	}
	r.exec(0, "", "actors", "delete", "pinned", key, "--yes")
	r.exec(0, "", plan...)
}

// interrupt begins an upgrade, and sends Helm a signal during its change. It leaves handoff throttled.
func (r *release) interrupt(values string, signal os.Signal) {
	r.exec(0, "", "limits", "--rate", "1KiB")
	helm := r.command(strings.Fields(helmUpgrade + "--debug --set " + values)...)
	var output bytes.Buffer
	helm.Stdout = &output
	helm.Stderr = &output
	r.must(helm.Start())
	defer func() {
		helm.Wait()
		if r.t.Failed() {
			r.t.Logf("helm says:\n%s", &output)
		}
	}()
	defer helm.Process.Signal(signal)
	r.awaitChange()
}

func (r *release) awaitChange() {
	r.await("the change runs", func() error {
		if r.placement().Running == nil {
			return errors.New("there is none")
		}
		return nil
	})
}
