package integration

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/pki/certs"
	"chainmail/internal/test/testenv"
)

// controlPlane is a real etcd, API server, scheduler and controller manager of Kubernetes. They run in
// the first namespace of a network.
type controlPlane struct {
	*netns
	dir    string
	client *http.Client // connects from that namespace, and accepts any certificate
}

const (
	apiServerURL = "https://127.0.0.1:6443"
	adminToken   = "only-for-this-test"
	kubeconfig   = `
clusters: [{name: test, cluster: {server: "` + apiServerURL + `", insecure-skip-tls-verify: true}}]
users: [{name: test, user: {token: ` + adminToken + `}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
`
	zoneLabel = "topology.kubernetes.io/zone"
)

// nodeZones has the zone of each node. Pods that are only spread over the nodes crowd in one zone.
var nodeZones = map[string]string{"a1": "a", "a2": "a", "a3": "a", "a4": "a", "b1": "b", "c1": "c"}

func startControlPlane(t *testing.T) *controlPlane {
	c := &controlPlane{netns: newNetns(t, 1), dir: t.TempDir()}
	testenv.Program(t, "helm")
	testenv.Program(t, "kubectl")
	c.client = &http.Client{Timeout: waitTimeout, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext:     func(_ context.Context, _, addr string) (net.Conn, error) { return c.dial(0, addr) },
	}}
	t.Cleanup(c.client.CloseIdleConnections)
	signer, err := certs.CreateCA(c.dir, time.Hour)
	c.must(err)
	c.must(os.WriteFile(c.dir+"/tokens", []byte(adminToken+",admin,admin,system:masters\n"), 0o600))
	c.must(os.WriteFile(c.dir+"/kubeconfig", []byte(kubeconfig), 0o600))

	c.startDaemon("etcd", "--data-dir="+c.dir+"/data", "--unsafe-no-fsync")
	c.startDaemon("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379",
		"--disable-admission-plugins=TaintNodesByCondition,StorageObjectInUseProtection", // no controller undoes these
		"--advertise-address="+c.addr(0), "--cert-dir="+c.dir, "--token-auth-file="+c.dir+"/tokens",
		"--authorization-mode=RBAC", "--service-cluster-ip-range=10.78.0.0/24", "--service-account-issuer=test",
		"--service-account-key-file="+signer.Cert, "--service-account-signing-key-file="+signer.Key)
	c.await("the API server is ready", func() error { return c.request("GET", "/readyz", nil, nil) })
	// The controllers of nodes would evict all pods, because no kubelet has registered.
	c.startDaemon("kube-controller-manager", "--kubeconfig="+c.dir+"/kubeconfig", "--leader-elect=false", "--secure-port=0",
		"--root-ca-file="+c.dir+"/apiserver.crt", "--controllers=statefulset,job,garbagecollector,serviceaccount,"+
			"disruption,endpointslice,persistentvolume-binder,root-ca-cert-publisher")
	c.startDaemon("kube-scheduler", "--kubeconfig="+c.dir+"/kubeconfig", "--leader-elect=false", "--secure-port=0")
	c.addNodes()
	c.await("the controllers run", func() error {
		return c.request("GET", "/api/v1/namespaces/default/serviceaccounts/default", nil, nil)
	})
	return c
}

// addNodes creates the nodes, and a storage class whose volumes stay in the zone of their first pod.
func (c *controlPlane) addNodes() {
	for name, zone := range nodeZones {
		c.must(c.request("POST", "/api/v1/nodes", object{
			"metadata": object{"name": name, "labels": object{"kubernetes.io/hostname": name, zoneLabel: zone}},
			"status":   object{"allocatable": object{"cpu": 64, "memory": "256Gi", "pods": 110}},
		}, nil))
	}
	c.must(c.request("POST", "/apis/storage.k8s.io/v1/storageclasses", object{
		"metadata":    object{"name": "zonal", "annotations": object{"storageclass.kubernetes.io/is-default-class": "true"}},
		"provisioner": "example.com/test", "volumeBindingMode": "WaitForFirstConsumer",
	}, nil))
}

// provisionVolumes creates a volume for each new claim whose node the scheduler has chosen.
func (c *controlPlane) provisionVolumes() error {
	var claims struct {
		Items []struct {
			Metadata struct {
				Name, UID   string
				Annotations map[string]string
			}
			Spec struct{ VolumeName string }
		}
	}
	if err := c.request("GET", defaultNamespace+"persistentvolumeclaims", nil, &claims); err != nil {
		return err
	}
	for _, claim := range claims.Items {
		m := claim.Metadata
		zone := nodeZones[m.Annotations["volume.kubernetes.io/selected-node"]]
		if zone == "" || claim.Spec.VolumeName != "" {
			continue
		}
		inZone := object{"matchExpressions": []object{{"key": zoneLabel, "operator": "In", "values": []string{zone}}}}
		// This fails if the volume exists already, but is not bound yet.
		c.request("POST", "/api/v1/persistentvolumes", object{"metadata": object{"name": m.UID}, "spec": object{
			"claimRef":     object{"namespace": "default", "name": m.Name, "uid": m.UID},
			"nodeAffinity": object{"required": object{"nodeSelectorTerms": []object{inZone}}},
			"capacity":     object{"storage": "1Ti"}, "accessModes": []string{"ReadWriteOnce"},
			"hostPath": object{"path": "/unused"}, "storageClassName": "zonal",
		}}, nil)
	}
	return nil
}

func (c *controlPlane) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// await calls f until it returns nil.
func (c *controlPlane) await(what string, f func() error) {
	c.t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(100 * time.Millisecond) {
		err := f()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("waited in vain until %s: %v", what, err)
		}
	}
}

// command returns a command that runs at the root of the repository, and reaches the API server.
func (c *controlPlane) command(args ...string) *exec.Cmd {
	cmd := exec.Command("ip", append([]string{"netns", "exec", c.ns(0)}, args...)...)
	cmd.Dir = ".."
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + c.dir, "KUBECONFIG=" + c.dir + "/kubeconfig"}
	return cmd
}

func (c *controlPlane) startDaemon(name string, args ...string) {
	cmd := c.command(append([]string{testenv.Program(c.t, name)}, args...)...)
	log, err := os.Create(filepath.Join(c.dir, name+".log"))
	c.must(err)
	defer log.Close()
	cmd.Stderr = log
	c.must(cmd.Start())
	c.t.Cleanup(func() {
		cmd.Process.Signal(syscall.SIGKILL)
		cmd.Wait()
		logTailOnFailure(c.t, name, log.Name())
	})
}

func logTailOnFailure(t *testing.T, name, file string) {
	if t.Failed() {
		out, _ := exec.Command("tail", "-n", "10", file).Output()
		t.Logf("%s says:\n%s", name, out)
	}
}

// object is a JSON object for the API server.
type object = map[string]any

// request calls the API server. in and out may be nil.
func (c *controlPlane) request(method, path string, in object, out any) error {
	body, _ := json.Marshal(in)
	r, err := http.NewRequest(method, apiServerURL+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Authorization", "Bearer "+adminToken)
	if method == http.MethodPatch {
		r.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := c.client.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(resp.Body)
	if resp.StatusCode >= 300 {
		return fmt.Errorf("%s %s: %s", method, path, body)
	}
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(body, out)
}
