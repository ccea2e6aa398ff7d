package integration

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"chainmail/internal/calls"
)

// kubelet stands in for the scheduler, the kubelet, the DNS and the storage of Kubernetes. It runs the
// pods of the namespace default as containers, each with a new address.
type kubelet struct {
	*controlPlane
	images map[string]image
	wg     sync.WaitGroup

	mu   sync.Mutex
	pods []*pod // all that it has seen, the oldest first
	// beforeStop is called when a pod of a StatefulSet has been deleted, before it gets a signal.
	beforeStop func(name string)
}

// pod is what the kubelet needs of a Pod, and its own state.
type pod struct {
	Metadata struct {
		Name, UID, DeletionTimestamp string
		Labels, Annotations          map[string]string
	}
	Spec struct {
		Subdomain, RestartPolicy      string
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
}

type containerSpec struct {
	Name, Image   string
	Command, Args []string
	Env           []struct {
		Name, Value string
		ValueFrom   struct {
			FieldRef     struct{ FieldPath string }
			SecretKeyRef struct{ Name, Key string }
		}
	}
	VolumeMounts                  []struct{ Name, MountPath string }
	StartupProbe                  struct{ Exec struct{ Command []string } }
	LivenessProbe, ReadinessProbe httpProbe
}

type httpProbe struct {
	HTTPGet struct {
		Scheme, Path string
		Port         int
	}
}

type volumeSpec struct {
	Name        string
	DownwardAPI struct {
		Items []struct {
			Path     string
			FieldRef struct{ FieldPath string }
		}
	}
	PersistentVolumeClaim struct{ ClaimName string }
	Secret                struct {
		SecretName string
		Items      []struct{ Key, Path string }
	}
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
	return map[string]string{"metadata.name": m.Name, "metadata.labels": m.Labels[key], "metadata.annotations": m.Annotations[key]}[name]
}

func startKubelet(c *controlPlane, images map[string]image) *kubelet {
	k := &kubelet{controlPlane: c, images: images, beforeStop: func(string) {}}
	k.wg.Go(func() {
		for calls.Sleep(c.t.Context(), kubeletInterval) {
			k.sync()
		}
	})
	c.t.Cleanup(k.wg.Wait)
	return k
}

// sync starts the new pods, and stops the deleted ones.
func (k *kubelet) sync() {
	var list struct{ Items []*pod }
	if err := k.request("GET", defaultNamespace+"pods", nil, &list); err != nil {
		k.t.Error(err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range list.Items {
		i := slices.IndexFunc(k.pods, func(known *pod) bool { return known.Metadata.UID == p.Metadata.UID })
		if i < 0 {
			k.admit(p)
		} else if p.Metadata.DeletionTimestamp != "" && !k.pods[i].isDeleted {
			k.terminate(k.pods[i])
		}
	}
}

// terminate begins to stop a pod. The caller holds mu.
func (k *kubelet) terminate(p *pod) {
	p.isDeleted = true
	beforeStop := k.beforeStop
	k.wg.Go(func() {
		defer p.stop()
		if p.Spec.Subdomain != "" {
			beforeStop(p.Metadata.Name)
		}
	})
}

// admit schedules a pod, and starts it. The caller holds mu.
func (k *kubelet) admit(p *pod) {
	binding := object{"metadata": object{"name": p.Metadata.Name, "uid": p.Metadata.UID}, "target": object{"name": "node"}}
	if k.request("POST", p.path()+"/binding", binding, nil) != nil {
		return // it has been deleted
	}
	k.pods = append(k.pods, p)
	k.addHost(len(k.pods))
	m := k.images[p.Spec.Containers[0].Image]
	m.user = fmt.Sprintf("%d:%d", p.Spec.SecurityContext.RunAsUser, p.Spec.SecurityContext.RunAsGroup)
	p.sandbox = k.newContainer(m, len(k.pods), p.Metadata.Name)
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
	for p.Spec.RestartPolicy == "Always" && calls.Sleep(ctx, kubeletInterval) {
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
	k.setStatus(p, object{"phase": "Running", "conditions": []object{condition}})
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
	for _, item := range v.DownwardAPI.Items {
		k.must(os.WriteFile(filepath.Join(dir, item.Path), []byte(p.field(item.FieldRef.FieldPath)), 0o644))
	}
	for _, item := range v.Secret.Items {
		k.must(os.WriteFile(filepath.Join(dir, item.Path), k.secret(v.Secret.SecretName)[item.Key], 0o644))
	}
	if isWritable := v.DownwardAPI.Items == nil && v.Secret.Items == nil; isWritable {
		k.must(os.Chown(dir, p.Spec.SecurityContext.RunAsUser, p.Spec.SecurityContext.RunAsGroup))
	}
}

func (k *kubelet) secret(name string) map[string][]byte {
	var x struct{ Data map[string][]byte }
	k.must(k.request("GET", defaultNamespace+"secrets/"+name, nil, &x))
	return x.Data
}

// containerOf returns a container of a pod, with its mounts, variables and command line.
func (k *kubelet) containerOf(p *pod, spec containerSpec) *container {
	c := *p.sandbox
	c.mounts = map[string]string{}
	for _, m := range spec.VolumeMounts {
		c.mounts[m.MountPath] = k.volumeDir(p, m.Name)
	}
	c.args = slices.Concat(spec.Command, spec.Args)
	for _, e := range spec.Env {
		value := cmp.Or(e.Value, p.field(e.ValueFrom.FieldRef.FieldPath))
		if ref := e.ValueFrom.SecretKeyRef; ref.Name != "" {
			value = string(k.secret(ref.Name)[ref.Key])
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
	k.update(func() { p.process = c.cmd.Process })
	running, ended := context.WithCancel(k.t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer ended()
	if spec.StartupProbe.Exec.Command != nil {
		wg.Go(func() { k.probe(running, p, c, spec) })
	}
	defer context.AfterFunc(ctx, func() {
		c.cmd.Process.Signal(syscall.SIGTERM)
		if calls.Sleep(running, time.Duration(p.Spec.TerminationGracePeriodSeconds)*time.Second) {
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

// probe reports the readiness of a container until ctx ends.
func (k *kubelet) probe(ctx context.Context, p *pod, c *container, spec containerSpec) {
	defer k.setReady(p, false)
	for c.command(ctx, spec.StartupProbe.Exec.Command...).Run() != nil && calls.Sleep(ctx, time.Second) {
	}
	for wasReady := false; ctx.Err() == nil; calls.Sleep(ctx, time.Second) {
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
