package integration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"chainmail/internal/syncx"
)

// kubelet stands in for the kubelets, the DNS and the storage of Kubernetes. It runs the
// pods of the namespace default as containers, each with a new address.
type kubelet struct {
	*controlPlane
	images map[string]image
	wg     sync.WaitGroup

	mu   sync.Mutex
	pods []*pod // all that it has seen, the oldest first
	// onDelete is called when a pod of a StatefulSet has been deleted, before it gets a signal. It
	// may run the pod's preStop hook.
	onDelete func(name string, preStop func() error)
}

// pod is what the kubelet needs of a Pod, and its own state.
type pod struct {
	Metadata struct {
		Name, UID, DeletionTimestamp string
		Labels, Annotations          map[string]string
	}
	Spec struct {
		Subdomain, RestartPolicy      string
		NodeName, ServiceAccountName  string
		TerminationGracePeriodSeconds int
		SecurityContext               struct{ RunAsUser, RunAsGroup int }
		InitContainers, Containers    []containerSpec
		Volumes                       []volumeSpec
	}

	sandbox *container // its network and its root directory, without mounts
	stop    context.CancelFunc

	// Guarded by kubelet.mu.
	isDeleted, isGone bool
	process           *os.Process
	preStop           func() error // of the container that runs; does nothing once that has ended
}

type containerSpec struct {
	Name, Image   string
	Command, Args []string
	Env           []struct {
		Name, Value string
		ValueFrom   struct {
			FieldRef     struct{ FieldPath string }
			SecretKeyRef secretRef
		}
	}
	VolumeMounts                  []struct{ Name, MountPath, SubPath string }
	StartupProbe                  execAction
	Lifecycle                     struct{ PreStop execAction }
	LivenessProbe, ReadinessProbe httpProbe
}

type execAction struct{ Exec struct{ Command []string } }

type secretRef struct {
	Name, Key string
	Optional  bool
}

type httpProbe struct {
	HTTPGet struct {
		Scheme, Path string
		Port         int
	}
}

type volumeSpec struct {
	Name                  string
	EmptyDir              *struct{}
	PersistentVolumeClaim struct{ ClaimName string }
	Projected             struct{ Sources []volumeSource }
	volumeSource
}

// volumeSource has the files of a volume that is only read.
type volumeSource struct {
	DownwardAPI, ConfigMap, Secret struct {
		Name, SecretName string
		Optional         bool
		Items            []struct {
			Key, Path string
			FieldRef  struct{ FieldPath string }
		}
	}
	ServiceAccountToken struct{ Path string }
}

const (
	defaultNamespace = "/api/v1/namespaces/default/"
	kubeletInterval  = 250 * time.Millisecond
)

func (p *pod) path() string { return defaultNamespace + "pods/" + p.Metadata.Name }

// field returns a value of the downward API, such as metadata.labels['app'].
func (p *pod) field(path string) string {
	name, key, _ := strings.Cut(strings.TrimSuffix(path, "']"), "['")
	m := p.Metadata
	return map[string]string{"metadata.name": m.Name, "metadata.namespace": "default", "spec.nodeName": p.Spec.NodeName,
		"metadata.labels": m.Labels[key], "metadata.annotations": m.Annotations[key]}[name]
}

func startKubelet(c *controlPlane, images map[string]image) *kubelet {
	k := &kubelet{controlPlane: c, images: images}
	k.wg.Go(func() {
		for syncx.Sleep(c.t.Context(), kubeletInterval) {
			k.sync()
		}
	})
	c.t.Cleanup(k.wg.Wait)
	return k
}

// sync starts the new pods, and stops the deleted ones.
func (k *kubelet) sync() {
	var list struct{ Items []*pod }
	if err := errors.Join(k.provisionVolumes(), k.request("GET", defaultNamespace+"pods", nil, &list)); err != nil {
		k.t.Error(err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range list.Items {
		i := slices.IndexFunc(k.pods, func(known *pod) bool { return known.Metadata.UID == p.Metadata.UID })
		switch {
		case p.Spec.NodeName == "": // it waits for the scheduler
		case i < 0:
			k.admit(p)
		case p.Metadata.DeletionTimestamp != "" && !k.pods[i].isDeleted:
			k.terminate(k.pods[i])
		}
	}
}

// terminate begins to stop a pod. The caller holds mu.
func (k *kubelet) terminate(p *pod) {
	p.isDeleted = true
	onDelete, preStop := k.onDelete, p.preStop
	k.wg.Go(func() {
		defer p.stop()
		if p.Spec.Subdomain != "" {
			onDelete(p.Metadata.Name, preStop)
		}
	})
}

// admit starts a pod. The caller holds mu.
func (k *kubelet) admit(p *pod) {
	p.preStop = func() error { return nil }
	k.pods = append(k.pods, p)
	k.addHost(len(k.pods))
	m := k.images[p.Spec.Containers[0].Image]
	m.user = fmt.Sprintf("%d:%d", p.Spec.SecurityContext.RunAsUser, p.Spec.SecurityContext.RunAsGroup)
	p.sandbox = k.newContainer(m, len(k.pods), p.Metadata.Name)
	p.sandbox.env = append(p.sandbox.env, "KUBERNETES_SERVICE_HOST="+k.addr(0), "KUBERNETES_SERVICE_PORT=6443")
	k.publishNames()
	ctx, stop := context.WithCancel(k.t.Context())
	p.stop = stop
	k.wg.Go(func() { k.runPod(ctx, p) })
}

// publishNames writes the records of the headless Services to all hosts files. Go reads those again
// after 5 s, which is like the TTL of a record. The caller holds mu.
func (k *kubelet) publishNames() {
	names := "127.0.0.1 localhost\n"
	for _, p := range k.pods {
		if domain := p.Spec.Subdomain + ".default.svc"; p.Spec.Subdomain != "" && !p.isGone {
			names += fmt.Sprintln(p.sandbox.addr, p.Metadata.Name+"."+domain, domain)
		}
	}
	for _, p := range k.pods {
		p.sandbox.write("/etc/hosts.new", names)
		k.must(os.Rename(p.sandbox.root+"/etc/hosts.new", p.sandbox.root+"/etc/hosts"))
	}
}

// find returns a copy of the newest pod whose name begins with prefix.
func (k *kubelet) find(prefix string) (_ pod, ok bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range slices.Backward(k.pods) {
		if strings.HasPrefix(p.Metadata.Name, prefix) {
			return *p, true
		}
	}
	return pod{}, false
}

func (k *kubelet) update(f func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	f()
}

// runPod runs a pod until ctx ends, and then removes it.
func (k *kubelet) runPod(ctx context.Context, p *pod) {
	defer logTailOnFailure(k.t, p.Metadata.Name, p.sandbox.root+"/log")
	for _, v := range p.Spec.Volumes {
		k.prepareVolume(p, v)
	}
	for _, spec := range slices.Repeat(p.Spec.InitContainers, 2) { // Kubernetes may repeat them
		if code := k.runContainer(ctx, p, spec); code != 0 && ctx.Err() == nil {
			k.t.Errorf("%s of %s: got exit code %d, want 0", spec.Name, p.Metadata.Name, code)
		}
	}
	main := p.Spec.Containers[0]
	code := k.runContainer(ctx, p, main)
	for p.Spec.RestartPolicy == "Always" && syncx.Sleep(ctx, kubeletInterval) {
		code = k.runContainer(ctx, p, main)
	}
	phase := "Failed"
	if code == 0 {
		phase = "Succeeded"
	}
	end := object{"terminated": object{"exitCode": code, "finishedAt": time.Now()}}
	k.setStatus(p, object{"phase": phase, "containerStatuses": []object{{"name": main.Name, "state": end}}})
	<-ctx.Done()
	if k.t.Context().Err() != nil {
		return
	}
	k.setLinkUp(p.sandbox.i, false) // as in Kubernetes, its address no longer even refuses connections
	k.update(func() {
		p.isGone = true
		k.publishNames()
	})
	// This fails if the pod had ended before its deletion, and is gone already.
	k.request("DELETE", p.path(), object{"gracePeriodSeconds": 0, "preconditions": object{"uid": p.Metadata.UID}}, nil)
}

func (k *kubelet) setStatus(p *pod, status object) {
	if err := k.request("PATCH", p.path()+"/status", object{"status": status}, nil); err != nil {
		k.t.Error(err)
	}
}

func (k *kubelet) setReady(p *pod, isReady bool) {
	condition := object{"type": "Ready", "status": "False", "lastTransitionTime": time.Now()}
	if isReady {
		condition["status"] = "True"
	}
	k.setStatus(p, object{"phase": "Running", "podIP": p.sandbox.addr, "conditions": []object{condition}})
}

// volumeDir returns the directory of a volume. Only that of a claim outlives its pod.
func (k *kubelet) volumeDir(p *pod, name string) string {
	v := p.Spec.Volumes[slices.IndexFunc(p.Spec.Volumes, func(v volumeSpec) bool { return v.Name == name })]
	if claim := v.PersistentVolumeClaim.ClaimName; claim != "" {
		var x struct{ Metadata struct{ UID string } }
		k.must(k.request("GET", defaultNamespace+"persistentvolumeclaims/"+claim, nil, &x))
		return filepath.Join(k.dir, x.Metadata.UID)
	}
	return filepath.Join(k.dir, p.Metadata.UID+name)
}

func (k *kubelet) prepareVolume(p *pod, v volumeSpec) {
	dir := k.volumeDir(p, v.Name)
	k.must(os.MkdirAll(dir, 0o755))
	for _, source := range append(v.Projected.Sources, v.volumeSource) {
		for path, text := range k.filesOf(p, source) {
			k.must(os.WriteFile(filepath.Join(dir, path), []byte(text), 0o644))
		}
	}
	if v.EmptyDir != nil || v.PersistentVolumeClaim.ClaimName != "" {
		k.must(os.Chown(dir, p.Spec.SecurityContext.RunAsUser, p.Spec.SecurityContext.RunAsGroup))
	}
}

// filesOf returns the contents of a volume's files, by their paths.
func (k *kubelet) filesOf(p *pod, s volumeSource) map[string]string {
	files := map[string]string{}
	for _, item := range s.DownwardAPI.Items {
		files[item.Path] = p.field(item.FieldRef.FieldPath)
	}
	for _, item := range s.Secret.Items {
		files[item.Path] = k.secretValue(secretRef{s.Secret.SecretName, item.Key, s.Secret.Optional})
	}
	for _, item := range s.ConfigMap.Items {
		var x struct{ Data map[string]string }
		k.must(k.request("GET", defaultNamespace+"configmaps/"+s.ConfigMap.Name, nil, &x))
		files[item.Path] = x.Data[item.Key]
	}
	if path := s.ServiceAccountToken.Path; path != "" {
		var x struct{ Status struct{ Token string } }
		k.must(k.request("POST", defaultNamespace+"serviceaccounts/"+p.Spec.ServiceAccountName+"/token", object{}, &x))
		files[path] = x.Status.Token
	}
	return files
}

func (k *kubelet) secretValue(ref secretRef) string {
	var x struct{ Data map[string][]byte }
	if err := k.request("GET", defaultNamespace+"secrets/"+ref.Name, nil, &x); !ref.Optional {
		k.must(err)
	}
	return string(x.Data[ref.Key])
}

// containerOf returns a container of a pod, with its mounts, variables and command line.
func (k *kubelet) containerOf(p *pod, spec containerSpec) *container {
	c := *p.sandbox
	c.mounts = map[string]string{}
	for _, m := range spec.VolumeMounts {
		c.mounts[m.MountPath] = filepath.Join(k.volumeDir(p, m.Name), m.SubPath)
	}
	c.args = slices.Concat(spec.Command, spec.Args)
	for _, e := range spec.Env {
		value := cmp.Or(e.Value, p.field(e.ValueFrom.FieldRef.FieldPath))
		if ref := e.ValueFrom.SecretKeyRef; ref.Name != "" {
			value = k.secretValue(ref)
		}
		c.env = append(slices.Clip(c.env), e.Name+"="+value)
		for i, arg := range c.args {
			c.args[i] = strings.ReplaceAll(arg, "$("+e.Name+")", value)
		}
	}
	return &c
}

// runContainer runs a container until it ends, or until ctx ends, and returns its exit code.
func (k *kubelet) runContainer(ctx context.Context, p *pod, spec containerSpec) int {
	c := k.containerOf(p, spec)
	c.launch(c.args)
	running, ended := context.WithCancel(k.t.Context())
	k.update(func() {
		p.process = c.cmd.Process
		p.preStop = func() error { return runHook(running, c, spec.Lifecycle.PreStop) }
	})
	var wg sync.WaitGroup
	defer wg.Wait()
	defer ended()
	if spec.StartupProbe.Exec.Command != nil {
		wg.Go(func() { k.probe(running, p, c, spec) })
	}
	defer context.AfterFunc(ctx, func() {
		c.cmd.Process.Signal(syscall.SIGTERM)
		if syncx.Sleep(running, time.Duration(p.Spec.TerminationGracePeriodSeconds)*time.Second) {
			k.t.Errorf("%s has not ended within its grace period", p.Metadata.Name)
		}
		c.cmd.Process.Kill()
	})()
	c.cmd.Wait()
	if status := c.cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		return 128 + int(status.Signal())
	}
	return c.cmd.ProcessState.ExitCode()
}

// runHook runs a lifecycle hook, if there is one. It ends without an error when ctx ends.
func runHook(ctx context.Context, c *container, hook execAction) error {
	if hook.Exec.Command == nil {
		return nil
	}
	if out, err := c.command(ctx, hook.Exec.Command...).CombinedOutput(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("%q: %w\n%s", hook.Exec.Command, err, out)
	}
	return nil
}

// probe reports the readiness of a container until ctx ends.
func (k *kubelet) probe(ctx context.Context, p *pod, c *container, spec containerSpec) {
	defer k.setReady(p, false)
	for c.command(ctx, spec.StartupProbe.Exec.Command...).Run() != nil && syncx.Sleep(ctx, time.Second) {
	}
	for wasReady := false; ctx.Err() == nil; syncx.Sleep(ctx, time.Second) {
		if isReady := k.passesProbes(ctx, p); isReady != wasReady {
			k.setReady(p, isReady)
			wasReady = isReady
		}
	}
}

// passesProbes asks a pod as a kubelet does: by its address, and without credentials.
func (k *kubelet) passesProbes(ctx context.Context, p *pod) bool {
	main := p.Spec.Containers[0]
	for _, probe := range []httpProbe{main.LivenessProbe, main.ReadinessProbe} {
		get := probe.HTTPGet
		r, _ := http.NewRequestWithContext(ctx, "GET", fmt.Sprintf("%s://%s:%d%s", get.Scheme, p.sandbox.addr, get.Port, get.Path), nil)
		resp, err := k.client.Do(r)
		if err != nil {
			return false
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return false
		}
	}
	return true
}
