// Package pgtest runs a PostgreSQL server for a test: in a new directory, on a Unix socket. It
// needs the binaries of PostgreSQL, so make test skips the tests that use it.
package pgtest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// Server is the PostgreSQL server of one test.
type Server struct {
	dir    string // contains the data and the socket
	bin    string
	cred   *syscall.Credential // nil: this process's user
	output bytes.Buffer

	mu    sync.Mutex
	cmd   *exec.Cmd
	ended chan struct{}
}

const (
	port = "5432" // part of the socket's name
	// debianBin is where Debian puts the binaries. That directory is not in the path.
	debianBin  = "/usr/lib/postgresql/*/bin"
	startLimit = 60 * time.Second
	stopLimit  = 30 * time.Second
)

// Start starts a server that stops when the test ends. It skips the test except in the nightly tier.
func Start(t testing.TB) *Server {
	t.Helper()
	testenv.SkipUnlessNightly(t)
	return StartInGate(t)
}

// StartInGate is like Start, for a test that the gate runs too.
func StartInGate(t testing.TB) *Server {
	t.Helper()
	testenv.SkipIfShort(t)
	bin := binaries()
	if bin == "" {
		testenv.MissingProgram(t, "PostgreSQL")
	}
	return start(t, bin, (*Server).init)
}

// start starts a server whose data directory is made by fill.
func start(t testing.TB, bin string, fill func(*Server) error) *Server {
	t.Helper()
	s := &Server{bin: bin}
	if err := s.prepare(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Stop(syscall.SIGINT); err != nil {
			t.Errorf("stop PostgreSQL: %v", err)
		}
		if t.Failed() {
			t.Logf("PostgreSQL said:\n%s", s.output.Bytes())
		}
		os.RemoveAll(s.dir)
	})
	if err := fill(s); err != nil {
		t.Fatal(err)
	}
	if err := s.Run(); err != nil {
		t.Fatalf("%v\n%s", err, s.output.Bytes())
	}
	return s
}

func binaries() string {
	if p, err := exec.LookPath("initdb"); err == nil {
		// The path may have links to only some of the binaries.
		if p, err = filepath.EvalSymlinks(p); err == nil {
			return filepath.Dir(p)
		}
	}
	found, err := filepath.Glob(filepath.Join(debianBin, "initdb"))
	if err != nil || len(found) == 0 {
		return ""
	}
	return filepath.Dir(found[len(found)-1])
}

// prepare creates the server's directory. It does not use t.TempDir, because a Unix socket path is
// limited to 107 bytes. PostgreSQL refuses to run as root, so under root the server runs as the
// user postgres, or else nobody.
func (s *Server) prepare() error {
	var err error
	s.dir, err = os.MkdirTemp("", "pg")
	if err != nil || os.Geteuid() != 0 {
		return err
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		if u, err = user.Lookup("nobody"); err != nil {
			return err
		}
	}
	uid, err1 := strconv.Atoi(u.Uid)
	gid, err2 := strconv.Atoi(u.Gid)
	s.cred = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	return errors.Join(err1, err2, os.Chown(s.dir, uid, gid))
}

func (s *Server) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(s.bin, name), args...)
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), "LC_ALL=C", "HOME="+s.dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.cred}
	return cmd
}

func (s *Server) data() string { return filepath.Join(s.dir, "data") }

// runProgram runs one of the programs of PostgreSQL.
func (s *Server) runProgram(name string, args ...string) error {
	if out, err := s.command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", name, err, out)
	}
	return nil
}

func (s *Server) init() error {
	return s.runProgram("initdb", "-D", s.data(), "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-sync", "--no-instructions")
}

// Run starts the server again after Stop, and waits until it answers.
func (s *Server) Run() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Without fsync a killed server still recovers. Only a crash of the machine would lose data,
	// and no test needs that.
	cmd := s.command("postgres", "-D", s.data(), "-k", s.dir, "-p", port,
		"-c", "listen_addresses=", "-c", "fsync=off", "-c", "shared_buffers=32MB")
	cmd.Stdout = &s.output
	cmd.Stderr = &s.output
	dieWithParent(cmd.SysProcAttr) // a killed test cannot stop the server itself
	started, ended := make(chan error, 1), make(chan struct{})
	go func() {
		defer close(ended)
		runtime.LockOSThread() // the server dies with the thread that started it, so that thread must stay
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		return err
	}
	s.cmd = cmd
	s.ended = ended
	for limit := time.After(startLimit); ; {
		if s.answers() {
			return nil
		}
		select {
		case <-ended:
			return errors.New("PostgreSQL ended")
		case <-limit:
			return errors.New("PostgreSQL does not answer")
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// answers reports whether the server accepts connections, according to the status in the last line
// of postmaster.pid.
func (s *Server) answers() bool {
	state, err := os.ReadFile(filepath.Join(s.data(), "postmaster.pid"))
	return err == nil && strings.HasSuffix(strings.TrimSpace(string(state)), "ready")
}

// Stop stops the server with a signal. SIGINT causes a clean shutdown. SIGQUIT stops it
// immediately, so that the next Run goes through crash recovery. Stop does nothing if the server
// is already stopped.
func (s *Server) Stop(sig syscall.Signal) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cmd == nil {
		return nil
	}
	cmd, ended := s.cmd, s.ended
	s.cmd = nil
	if err := cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	select {
	case <-ended:
		return nil
	case <-time.After(stopLimit):
		cmd.Process.Kill()
		<-ended
		return errors.New("it did not end and was killed")
	}
}

// Socket returns the path of the server's socket. A DSN can use its directory as the host.
func (s *Server) Socket() string { return filepath.Join(s.dir, ".s.PGSQL."+port) }

// Dir returns the directory of the server's socket.
func (s *Server) Dir() string { return s.dir }

// DSN returns the DSN of the server's database.
func (s *Server) DSN() string { return DSN(s.dir) }

// DSN returns the DSN of a server whose socket is in dir. For a proxy, dir is the directory of the
// proxy's socket. Several directories make a DSN with several hosts.
func DSN(dirs ...string) string {
	dir := strings.Join(dirs, ",")
	return strings.Join([]string{"host=" + dir, "port=" + port, "user=postgres", "dbname=postgres", "sslmode=disable"}, " ")
}
