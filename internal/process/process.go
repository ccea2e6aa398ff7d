// Package process runs members as separate processes of the production binary, with configuration
// files as in production. The tests of package integration and the demo use it.
package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Settings are the options from which the configuration file and the command line of a member's
// process are generated.
type Settings struct {
	Defaults   bool     // use the defaults, like a new user; Multiplier and Expect have no effect then
	Store      string   // memory, pebble or postgres
	DSN        string   // for postgres
	Join       []string // cluster addresses
	Expect     int      // bootstrap_expect
	Multiplier float64  // raft.performance_multiplier; 0: 0.25, which is a heartbeat timeout of 500 ms
	Extra      string   // more HCL
	Place      *Place   // nil: on loopback
	Command    []string // arguments before "agent"
	Certs      string   // directory with ca.pem and the members' certificates, for mutual TLS; "": without TLS
	Token      string   // the only token, which has the right operate; "": without a token file
}

// Place describes a separate network for one member, in which the member uses the default ports.
type Place struct {
	Host string
	Wrap []string // command that starts a program in this network
	HTTP string   // host:port at which the caller reaches the API
}

// Member controls the OS process of one member, which may be running or stopped.
type Member struct {
	ID      string
	HTTP    string // host:port
	Cluster string // host:port

	binary, dir string
	command     []string
	place       *Place

	mu     sync.Mutex
	cmd    *exec.Cmd
	stdin  io.Closer
	exited chan struct{}
	err    error
}

// ErrRunning is returned by Start if the member is already running.
var ErrRunning = errors.New("member is already running")

const host = "127.0.0.1"

// New allocates ports for a member and writes its configuration below dir. It does not start the
// process. Use Configure to change the configuration.
func New(binary, dir, id string, s Settings) (*Member, error) {
	m := &Member{place: s.Place, ID: id, binary: binary, command: s.Command, dir: filepath.Join(dir, id)}
	if s.Place != nil {
		m.HTTP = s.Place.HTTP
		m.Cluster = s.Place.Host + ":8621"
	} else if err := m.Move(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(m.dir, 0o700); err != nil {
		return nil, err
	}
	return m, m.Configure(s)
}

// Move gives the member new addresses on loopback. Call Configure before the next start.
func (m *Member) Move() error {
	a, err := Addresses(2)
	if err == nil {
		m.HTTP = a[0]
		m.Cluster = a[1]
	}
	return err
}

// Config returns the path of the configuration file.
func (m *Member) Config() string { return filepath.Join(m.dir, "config.hcl") }

// Replace sets the binary that the member runs from its next start on.
func (m *Member) Replace(binary string) { m.binary = binary }

// Log returns the path of the file with the output of the process.
func (m *Member) Log() string { return filepath.Join(m.dir, "log") }

// Data returns the path of the member's data directory.
func (m *Member) Data() string { return filepath.Join(m.dir, "data") }

// Configure writes the member's configuration file from s, for its next start.
func (m *Member) Configure(s Settings) error {
	var b bytes.Buffer
	_, http, _ := net.SplitHostPort(m.HTTP)
	host, cluster, _ := net.SplitHostPort(m.Cluster)
	if m.place != nil {
		// In its own network, the member uses the default port. m.HTTP is where callers reach it.
		http = "8620"
	}
	if s.Multiplier == 0 {
		s.Multiplier = 0.25
	}
	quoted := make([]string, len(s.Join))
	for i, a := range s.Join {
		quoted[i] = fmt.Sprintf("%q", a)
	}
	fmt.Fprintf(&b, "node_id   = %q\ndata_dir  = %q\nbind_addr = %q\n", m.ID, m.Data(), host)
	fmt.Fprintf(&b, "ports {\n  http    = %s\n  cluster = %s\n}\n", http, cluster)
	if m.place != nil { // a separate network, which other machines cannot reach
		b.WriteString("tls {\n  mode = \"insecure\"\n}\n")
	}
	if s.Certs != "" {
		in := func(name string) string { return filepath.Join(s.Certs, name+".pem") }
		fmt.Fprintf(&b, "tls {\n  ca_file   = %q\n  cert_file = %q\n  key_file  = %q\n}\n", in("ca"), in(m.ID), in(m.ID+"-key"))
	}
	if s.Token != "" {
		file := filepath.Join(m.dir, "tokens")
		if err := os.WriteFile(file, []byte("operate "+s.Token+"\n"), 0o600); err != nil {
			return err
		}
		fmt.Fprintf(&b, "acl {\n  token_file = %q\n}\n", file)
	}
	if s.Defaults {
		// Leave out the short timeouts below, so that the member runs like that of a new user.
		fmt.Fprintf(&b, "server {\n  retry_join = [%s]\n}\n", strings.Join(quoted, ", "))
		fmt.Fprintf(&b, "store {\n  backend = %q\n}\n", s.Store)
		b.WriteString(s.Extra)
		return os.WriteFile(m.Config(), b.Bytes(), 0o600)
	}
	fmt.Fprintf(&b, "server {\n  bootstrap_expect = %d\n  retry_join       = [%s]\n}\n", s.Expect, strings.Join(quoted, ", "))
	fmt.Fprintf(&b, "raft {\n  performance_multiplier = %v\n}\n", s.Multiplier)
	fmt.Fprintf(&b, "store {\n  backend = %q\n  dsn     = %q\n}\n", s.Store, s.DSN)
	// A configuration may have each block only once.
	if !strings.Contains(s.Extra, "membership {") {
		fmt.Fprintf(&b, "membership {\n  down_after = \"1500ms\"\n}\n")
	}
	b.WriteString(s.Extra)
	return os.WriteFile(m.Config(), b.Bytes(), 0o600)
}

// Start starts the process. It does not wait until the member is ready.
func (m *Member) Start() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running() {
		return fmt.Errorf("start %s: %w", m.ID, ErrRunning)
	}
	log, err := os.OpenFile(m.Log(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	// The process stops when the pipe to its standard input is closed. That also happens when this
	// process is killed.
	args := slices.Concat([]string{m.binary}, m.command, []string{"agent", "--config", m.Config(), "--stop-on-stdin-eof"})
	if m.place != nil {
		args = append(slices.Clone(m.place.Wrap), args...)
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = slices.DeleteFunc(os.Environ(), IsClusterVariable)
	cmd.Stdout = log
	cmd.Stderr = log
	// In its own process group, the member does not get the terminal's interrupts.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		log.Close()
		return fmt.Errorf("start %s: %w", m.ID, err)
	}
	m.cmd = cmd
	m.stdin = stdin
	m.err = nil
	m.exited = make(chan struct{})
	go m.reap(cmd, log, m.exited)
	return nil
}

func (m *Member) reap(cmd *exec.Cmd, log *os.File, exited chan struct{}) {
	err := cmd.Wait()
	log.Close()
	m.mu.Lock()
	m.err = err
	m.mu.Unlock()
	close(exited)
}

func (m *Member) running() bool {
	if m.exited == nil {
		return false
	}
	select {
	case <-m.exited:
		return false
	default:
		return true
	}
}

// Running reports whether the process exists. It may be suspended by SIGSTOP.
func (m *Member) Running() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.running()
}

// Signal sends a signal. It does nothing if the process has ended.
func (m *Member) Signal(s os.Signal) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.running() {
		return nil
	}
	if err := m.cmd.Process.Signal(s); !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}

// Kill ends the process with SIGKILL and waits until it is gone.
func (m *Member) Kill() error {
	if err := m.Signal(syscall.SIGKILL); err != nil {
		return err
	}
	m.mu.Lock()
	exited := m.exited
	m.mu.Unlock()
	if exited != nil {
		<-exited
	}
	return nil
}

// Wait waits until the process ends by itself, and returns its error. That is nil for exit code 0.
func (m *Member) Wait(ctx context.Context) error {
	m.mu.Lock()
	exited := m.exited
	m.mu.Unlock()
	if exited == nil {
		return nil
	}
	select {
	case <-exited:
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.err != nil {
			return fmt.Errorf("member %s ended: %w; it said:\n%s", m.ID, m.err, m.Tail(20))
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("member %s still runs: %w; it said:\n%s", m.ID, ctx.Err(), m.Tail(20))
	}
}

// Tail returns the last lines of the output of the process.
func (m *Member) Tail(lines int) string {
	b, err := os.ReadFile(m.Log())
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimRight(string(b), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// Stop asks the process to stop by closing its standard input, and kills it if it has not exited
// after timeout.
func (m *Member) Stop(timeout time.Duration) error {
	if !m.Running() {
		return nil
	}
	m.mu.Lock()
	m.stdin.Close()
	m.cmd.Process.Signal(syscall.SIGCONT) // it may be suspended
	exited := m.exited
	m.mu.Unlock()
	select {
	case <-exited:
		return nil
	case <-time.After(timeout):
		return m.Kill()
	}
}

// IsClusterVariable reports whether an environment variable configures the program. Demos and tests
// must not pass on those of the user: CLUSTER_JOIN, for example, would lead into a real cluster.
func IsClusterVariable(variable string) bool { return strings.HasPrefix(variable, "CLUSTER_") }

// PID returns the process ID of the member's last start.
func (m *Member) PID() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.cmd.Process.Pid
}
