// Command dbos measures workflows of three steps with DBOS, for the bench. DBOS runs them in this process, and
// stores them in one PostgreSQL server without replicas. The command reads its settings from its input as JSON,
// and prints a load.Result.
//
// It needs initdb and postgres in PATH.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/dbos-inc/dbos-transact-golang/dbos"

	"chainmail/bench/load"
)

const (
	port = "24310"
	// poolSize is the default number of connections of DBOS.
	poolSize = 20
)

var settings struct {
	Dir            string
	InFlight       int
	WarmUp, Window time.Duration
}

func threeSteps(ctx dbos.Context, n int) (_ int, err error) {
	for i := 0; i < 3 && err == nil; i++ {
		n, err = dbos.RunAsStep(ctx, func(context.Context) (int, error) { return n + 1, nil })
	}
	return n, err
}

func main() {
	if err := run(); err != nil {
		log.Fatal("dbos: ", err)
	}
}

func run() error {
	if err := json.NewDecoder(os.Stdin).Decode(&settings); err != nil {
		return err
	}
	server, err := startPostgres(settings.Dir)
	if err != nil {
		return err
	}
	defer server.Wait() // so that its processor time counts as that of this program
	defer server.Process.Signal(syscall.SIGINT)
	ctx, err := connect()
	if err != nil {
		return err
	}
	dbos.RegisterWorkflow(ctx, threeSteps)
	if err := dbos.Launch(ctx); err != nil {
		return err
	}
	defer dbos.Shutdown(ctx, time.Second)
	result, err := load.Closed(settings.InFlight, 3*settings.WarmUp, 3*settings.Window, func(int, *rand.Rand) error {
		run, err := dbos.RunWorkflow(ctx, threeSteps, 1)
		if err == nil {
			_, err = run.GetResult()
		}
		return err
	})
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

// connect waits for up to a minute until the server has started.
func connect() (ctx dbos.Context, err error) {
	config := dbos.Config{AppName: "bench", Logger: slog.New(slog.DiscardHandler),
		DatabaseURL: fmt.Sprintf("postgres://postgres@127.0.0.1:%s/bench?sslmode=disable&pool_max_conns=%d", port, poolSize)}
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if ctx, err = dbos.NewContext(context.Background(), config); err == nil {
			break
		}
	}
	return ctx, err
}

// startPostgres starts a server with the default settings. PostgreSQL refuses to run as root, so under root it
// runs as the user nobody.
func startPostgres(dir string) (*exec.Cmd, error) {
	var attributes syscall.SysProcAttr
	if nobody, err := user.Lookup("nobody"); err == nil && os.Geteuid() == 0 {
		uid, _ := strconv.Atoi(nobody.Uid)
		attributes.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(uid)}
		if err := errors.Join(os.Chown(dir, uid, uid), os.Chmod(filepath.Dir(dir), 0o711)); err != nil {
			return nil, err
		}
	}
	create := exec.Command("initdb", "-D", dir, "-U", "postgres", "-A", "trust", "--no-sync")
	server := exec.Command("postgres", "-D", dir, "-p", port, "-h", "127.0.0.1", "-k", "")
	create.SysProcAttr, server.SysProcAttr, create.Dir, server.Dir = &attributes, &attributes, dir, dir
	if out, err := create.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("initdb: %w: %s", err, out)
	}
	return server, server.Start()
}
