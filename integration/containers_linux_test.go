package integration

import (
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
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/testenv"

	"go.yaml.in/yaml/v3"
)

// image is what deploy/Dockerfile builds.
type image struct {
	root                     string // directory with its files
	user                     string
	entrypoint, args, health []string
}

// buildImage does what the Dockerfile says, without Docker. The first stage runs in this repository,
// and a temporary directory stands for /out. The program under test stands for the one that the
// Dockerfile builds, because that takes minutes. With cgo, it needs the libraries of this machine.
func buildImage(t *testing.T) (m image) {
	t.Helper()
	m.root = t.TempDir()
	out, stages := t.TempDir(), 0
	shell := func(script string) {
		t.Helper()
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = ".."
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("Dockerfile: %s: %v\n%s", script, err, out)
		}
	}
	for line := range strings.Lines(readFile(t, "../deploy/Dockerfile")) {
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		args := strings.Fields(strings.ReplaceAll(rest, "/out/", out+"/"))
		switch word {
		case "", "#", "WORKDIR", "VOLUME", "EXPOSE":
		case "FROM":
			stages++
		case "RUN":
			script := strings.Join(args, " ")
			if _, to, ok := strings.Cut(script, " go build "); ok {
				program := regexp.MustCompile(`-o (\S+)`).FindStringSubmatch(to)[1]
				script = strings.Replace(script, "go build", "go build -n", 1) +
					fmt.Sprintf("; install -D %s %s; ldd %[1]s | grep -o '/lib[^ ]*' | xargs -r cp --parents -t %[3]s/files",
						binary, program, out)
			}
			shell(script)
		case "COPY":
			from, to := strings.Join(args[:len(args)-1], " "), m.root+args[len(args)-1]
			if stages == 1 {
				shell("ls " + from)
				continue
			}
			from = args[len(args)-2]
			shell(fmt.Sprintf("mkdir -p %s; cp -r %s/. %[1]s", to, from))
			if owner, ok := strings.CutPrefix(args[1], "--chown="); ok {
				shell("chown -R " + owner + " " + to)
			}
		case "USER":
			m.user = rest
		case "HEALTHCHECK", "ENTRYPOINT", "CMD":
			into := map[string]*[]string{"HEALTHCHECK": &m.health, "ENTRYPOINT": &m.entrypoint, "CMD": &m.args}[word]
			if err := json.Unmarshal([]byte(rest[strings.Index(rest, "["):]), into); err != nil {
				t.Fatalf("Dockerfile: %s: %v", line, err)
			}
		default:
			t.Fatalf("Dockerfile: this test does not know %s", word)
		}
	}
	return m
}

// container is a member in its own network and root directory, as Docker or Kubernetes would run it.
type container struct {
	*netns
	image
	i    int // its place in the network
	addr string
	host string
	env  []string
	cmd  *exec.Cmd
}

// containers prepares containers with the given host names and files. In each hosts file, the name
// all resolves to all containers.
func (s *netns) containers(m image, hosts []string, all string, files map[string]string, env ...string) (cs []*container) {
	s.t.Helper()
	for i, host := range hosts {
		c := &container{netns: s, image: m, i: i, addr: s.addr(i), host: host}
		c.env = append([]string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
			"HOSTNAME=" + strings.Split(host, ".")[0]}, env...)
		c.root = s.t.TempDir()
		if out, err := exec.Command("cp", "-a", m.root+"/.", c.root).CombinedOutput(); err != nil {
			s.t.Fatalf("%v\n%s", err, out)
		}
		for path, text := range files {
			c.write(path, text)
		}
		cs = append(cs, c)
	}
	for _, c := range cs {
		s.t.Cleanup(c.kill)
	}
	resolve(cs, all)
	return cs
}

// resolve writes the hosts file of each container, with the addresses of all.
func resolve(cs []*container, all string) {
	names := "127.0.0.1 localhost\n"
	for _, c := range cs {
		names += fmt.Sprintln(c.addr, c.host, all)
	}
	for _, c := range cs {
		c.write("/etc/hosts", names)
	}
}

// move gives the container a new address.
func (c *container) move() {
	c.t.Helper()
	device := fmt.Sprint(c.name, "v", c.i)
	c.ip("-n", c.ns(c.i), "addr", "del", c.addr+"/24", "dev", device)
	c.addr = c.netns.addr(c.i + 100)
	c.ip("-n", c.ns(c.i), "addr", "add", c.addr+"/24", "dev", device)
}

// write writes a file that the container may only read.
func (c *container) write(path, text string) {
	c.t.Helper()
	_, group, _ := strings.Cut(c.user, ":")
	gid, err := strconv.Atoi(group)
	path = c.root + path
	if err == nil {
		err = os.MkdirAll(filepath.Dir(path), 0o755)
	}
	if err == nil {
		err = os.WriteFile(path, []byte(text), 0o440)
	}
	if err == nil {
		err = os.Chown(path, 0, gid)
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// command returns a command that runs in the container.
func (c *container) command(ctx context.Context, args ...string) *exec.Cmd {
	enter := []string{"netns", "exec", c.ns(c.i), "chroot", "--userspec=" + c.user, c.root}
	cmd := exec.CommandContext(ctx, "ip", append(enter, args...)...)
	cmd.Env = c.env
	return cmd
}

// start starts the member. It also ends when this process ends.
func (c *container) start(args []string) {
	c.t.Helper()
	c.cmd = c.command(context.Background(), slices.Concat(c.entrypoint, args, []string{"--stop-on-stdin-eof"})...)
	log, err := os.OpenFile(c.root+"/log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		c.t.Fatal(err)
	}
	defer log.Close()
	c.cmd.Stderr = log
	if _, err = c.cmd.StdinPipe(); err == nil {
		err = c.cmd.Start()
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// stop ends the member as Docker and Kubernetes do.
func (c *container) stop(grace time.Duration) {
	c.t.Helper()
	late := time.AfterFunc(grace, func() { c.cmd.Process.Kill() })
	c.cmd.Process.Signal(syscall.SIGTERM)
	if err := c.cmd.Wait(); err != nil || !late.Stop() {
		c.t.Errorf("%s ends with %v", c.host, err)
	}
}

func (c *container) kill() {
	if c.cmd != nil {
		c.cmd.Process.Kill()
		c.cmd.Wait()
	}
}

// run runs a command in the container until it ends with an exit code and prints words.
func (c *container) run(code int, words string, args ...string) {
	c.t.Helper()
	for ctx := waitContext(c.t); ; {
		cmd := c.command(ctx, args...)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState != nil && cmd.ProcessState.ExitCode() == code && strings.Contains(string(out), words) {
			return
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			log, _ := exec.Command("tail", "-n", "20", c.root+"/log").Output()
			c.t.Fatalf("%s: %q: %v, not exit code %d and %q\n%s\nThe member says:\n%s", c.host, args, err, code, words, out, log)
		}
	}
}

// Three members that run as deploy/compose.yaml says become healthy.
func TestCompose(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	s := newNetns(t, 3)
	var file struct {
		Services map[string]struct{ Hostname string }
		Configs  struct{ Member struct{ Content string } }
	}
	if err := yaml.Unmarshal([]byte(readFile(t, "../deploy/compose.yaml")), &file); err != nil {
		t.Fatal(err)
	}
	var hosts []string
	for name, service := range file.Services {
		if service.Hostname != name {
			t.Errorf("service %s has the host name %q", name, service.Hostname)
		}
		hosts = append(hosts, name)
	}
	m := buildImage(t)
	cs := s.containers(m, hosts, "", map[string]string{"/etc/cluster/member.hcl": file.Configs.Member.Content})
	for _, c := range cs {
		c.start(c.args)
	}
	for _, c := range cs {
		c.run(0, "", m.health...)
	}
	for _, c := range cs {
		c.stop(90 * time.Second)
	}
}

// object is what this test needs of an object in deploy/kubernetes.yaml.
type object struct {
	Kind string
	Data map[string]string
	Spec struct {
		Replicas int
		Template struct {
			Spec struct {
				TerminationGracePeriodSeconds int
				SecurityContext               struct{ RunAsUser, RunAsGroup int }
				Containers                    []struct {
					Args []string
					Env  []struct {
						Name, Value string
						ValueFrom   struct{ SecretKeyRef struct{ Key string } }
					}
					StartupProbe                  struct{ Exec struct{ Command []string } }
					LivenessProbe, ReadinessProbe struct {
						HTTPGet struct{ Scheme, Port, Path string }
					}
				}
			}
		}
	}
}

// The pods of deploy/kubernetes.yaml form a cluster. A rolling update waits until the cluster is
// healthy before it restarts the next one. Each pod then has a new address. A pod stays ready while
// another one is down.
func TestPods(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	s := newNetns(t, 3)
	var set object
	files := map[string]string{}
	for _, text := range strings.Split(readFile(t, "../deploy/kubernetes.yaml"), "\n---\n") {
		var fields map[string]any
		var o object
		err := yaml.Unmarshal([]byte(text), &fields)
		if err == nil {
			text, _ := json.Marshal(fields)
			err = json.Unmarshal(text, &o)
		}
		switch {
		case err != nil:
			t.Fatal(err)
		case o.Kind == "StatefulSet":
			set = o
		case o.Kind == "ConfigMap":
			for name, text := range o.Data {
				files["/etc/cluster/"+name] = text
			}
		}
	}
	dir, pod := t.TempDir(), set.Spec.Template.Spec
	script := code(t, "../deploy/README.md", "Kubernetes", "sh")
	if out, err := shell(t, dir, "trap - EXIT\nkubectl() { :; }\n"+script); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	secrets, err := filepath.Glob(dir + "/secret/*")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range secrets {
		files["/etc/cluster-secret/"+filepath.Base(file)] = readFile(t, file)
	}
	var env []string
	for _, e := range pod.Containers[0].Env {
		env = append(env, e.Name+"="+e.Value+files["/etc/cluster-secret/"+e.ValueFrom.SecretKeyRef.Key])
	}
	var hosts []string
	for i := range set.Spec.Replicas {
		hosts = append(hosts, fmt.Sprintf("chainmail-%d.chainmail", i))
	}
	m := buildImage(t)
	if user := fmt.Sprintf("%d:%d", pod.SecurityContext.RunAsUser, pod.SecurityContext.RunAsGroup); user != m.user {
		t.Errorf("the pods run as %s, and the image as %s", user, m.user)
	}
	c0 := pod.Containers[0]
	pods := s.containers(m, hosts, "chainmail", files, env...)
	ready := func(c *container) {
		t.Helper()
		for _, g := range []struct{ Scheme, Port, Path string }{c0.LivenessProbe.HTTPGet, c0.ReadinessProbe.HTTPGet} {
			if status, text := c.get(strings.ToLower(g.Scheme) + "://" + c.addr + ":8620" + g.Path); status != http.StatusOK {
				t.Errorf("%s of %s: %d\n%s", g.Path, c.host, status, text)
			}
		}
	}
	for _, c := range pods {
		c.start(c0.Args)
	}
	for _, c := range pods {
		c.run(0, "", c0.StartupProbe.Exec.Command...)
		ready(c)
	}
	pods[0].run(0, "", "cluster", "kv", "put", "greeting", "hello")
	for i := len(pods) - 1; i >= 0; i-- {
		c := pods[i]
		c.stop(time.Duration(pod.TerminationGracePeriodSeconds) * time.Second)
		c.move()
		resolve(pods, "chainmail")
		c.start(c0.Args)
		c.run(0, "", c0.StartupProbe.Exec.Command...)
		ready(c)
	}
	pods[1].run(0, "hello", "cluster", "kv", "get", "greeting")
	pods[2].kill()
	pods[1].run(exitUnhealthy, "down: [chainmail-2]", c0.StartupProbe.Exec.Command...)
	ready(pods[1])
}

// get asks the container as a kubelet does: by its address, without a certificate.
func (c *container) get(url string) (status int, text string) {
	c.t.Helper()
	client := http.Client{Timeout: waitTimeout, Transport: &http.Transport{DisableKeepAlives: true,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext:     func(context.Context, string, string) (net.Conn, error) { return c.dial(c.i, c.addr+":8620") }}}
	r, err := client.Get(url)
	if err != nil {
		c.t.Fatal(err)
	}
	defer r.Body.Close()
	b, _ := io.ReadAll(r.Body)
	return r.StatusCode, string(b)
}
