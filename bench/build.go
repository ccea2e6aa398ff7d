package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"chainmail/internal/process"
)

// shipped names the build of the program cluster from the working tree.
const shipped = "shipped"

// cacheVariable is the environment variable with the directory of the flag --cache.
const cacheVariable = "CHAINMAIL_BENCH_CACHE"

// announceCache tells all parts where to keep what later runs can use. dir may be "".
func announceCache(dir string) error {
	if dir == "" {
		return nil
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	return os.Setenv(cacheVariable, dir)
}

// programOf returns the path of a build of the program cluster, and builds it if necessary. build
// is shipped, a path, or "" for partAgent.
func programOf(build string) (string, error) {
	if build != shipped {
		return build, nil
	}
	program, err := filepath.Abs(filepath.Join("..", "bin", "cluster-bench"))
	if err != nil {
		return "", err
	}
	return program, goBuild("..", "./cmd/cluster", program, "CGO_ENABLED=0")
}

// buildOther builds this program from another source tree, and returns its path. source is the root of
// that tree, or a commit, which is checked out into dir. The program is in the tree's directory bench.
func buildOther(source, dir string) (string, error) {
	if _, err := os.Stat(filepath.Join(source, "bench")); err != nil {
		commit := source
		source = filepath.Join(dir, "source")
		if err := os.Mkdir(source, 0o755); err != nil {
			return "", err
		}
		if err := process.CheckOut(commit, source); err != nil {
			return "", err
		}
	}
	program, err := filepath.Abs(filepath.Join(source, "bench", "bench"))
	if err != nil {
		return "", err
	}
	return program, goBuild(filepath.Dir(program), ".", program)
}

func goBuild(dir, pkg, program string, variables ...string) error {
	progress("building %s", program)
	cmd := exec.Command("go", "build", "-C", dir, "-o", program, pkg)
	cmd.Env = append(os.Environ(), variables...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s; run this in the directory bench: %s: %w", program, out, err)
	}
	return nil
}
