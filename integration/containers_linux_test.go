package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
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

	"chainmail/internal/test/testenv"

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
	i      int // its place in the network
	addr   string
	host   string
	env    []string
	mounts map[string]string // files and directories of this machine, by their paths in the container
	cmd    *exec.Cmd
}

// newContainer prepares a container in the i-th namespace.
func (s *netns) newContainer(m image, i int, host string) *container {
	s.t.Helper()
	c := &container{netns: s, image: m, i: i, addr: s.addr(i), host: host}
	c.env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOSTNAME=" + host}
	c.root = s.t.TempDir()
	if out, err := exec.Command("cp", "--archive", "--link", m.root+"/.", c.root).CombinedOutput(); err != nil {
		s.t.Fatalf("%v\n%s", err, out)
	}
	return c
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
	script := ""                                              // ip gives it a mount namespace, so the mounts end with the process
	for _, path := range slices.Sorted(maps.Keys(c.mounts)) { // a directory before what is mounted in it
		script += fmt.Sprintf("if [ -d %[1]q ]; then mkdir -p %[2]q; else touch %[2]q; fi; mount --bind %[1]q %[2]q; ",
			c.mounts[path], c.root+path)
	}
	enter := []string{"netns", "exec", c.ns(c.i), "sh", "-ec", script + `exec chroot "$@"`, "sh", "--userspec=" + c.user, c.root}
	cmd := exec.CommandContext(ctx, "ip", append(enter, args...)...)
	cmd.Env = c.env
	return cmd
}

// launch starts a command line. If that is a member, it also ends when this process ends.
func (c *container) launch(args []string) {
	c.t.Helper()
	if slices.Contains(args, "agent") {
		args = append(slices.Clip(args), "--stop-on-stdin-eof")
	}
	c.cmd = c.command(context.Background(), args...)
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

// stop ends the member as Docker does.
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
	m, names := buildImage(t), "127.0.0.1 localhost\n"
	var cs []*container
	for name, service := range file.Services {
		if service.Hostname != name {
			t.Errorf("service %s has the host name %q", name, service.Hostname)
		}
		c := s.newContainer(m, len(cs), name)
		t.Cleanup(c.kill)
		cs = append(cs, c)
		names += fmt.Sprintln(c.addr, name)
	}
	for _, c := range cs {
		c.write("/etc/hosts", names)
		c.write("/etc/cluster/member.hcl", file.Configs.Member.Content)
		c.launch(slices.Concat(m.entrypoint, m.args))
	}
	for _, c := range cs {
		c.run(0, "", m.health...)
	}
	for _, c := range cs {
		c.stop(90 * time.Second)
	}
}
