// Command dist builds the files of a release; make dist calls it in the root of a clone.
//
// The same commit and version of Go produce the same bytes on every machine.
package main

import (
	"bytes"
	"crypto/sha256"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

const outputDir = "dist"

// companions are the files that an archive has beside the binary. They keep their paths, so that the
// commands of deploy/README.md also work in an unpacked archive.
var companions = []string{"CHANGELOG.md", "LICENSE", "config.hcl.example",
	"deploy/alerts.yaml", "deploy/cluster-agent.service", "deploy/grafana.json"}

// buildEnv overrides the settings of a machine that would change the binary. Go's own stamp of the
// commit is off, because it depends on which tags a clone has.
var buildEnv = []string{"CGO_ENABLED=0", "GOAMD64=v1", "GOARM64=v8.0", "GOFIPS140=off", "GOWORK=off",
	"GOFLAGS=-trimpath -gcflags=all=-dwarf=false -buildvcs=false"}

func main() {
	log.SetFlags(0)
	var r release
	flag.StringVar(&r.version, "version", "", "the version in the names of the files")
	flag.StringVar(&r.ldflags, "ldflags", "", "the flags of the linker")
	flag.Parse()
	if err := r.build(flag.Args()); err != nil {
		log.Fatal(err)
	}
}

// release is one run of the command.
type release struct {
	version, ldflags string

	committed time.Time    // the time of all files in the archives
	sums      bytes.Buffer // the lines of SHA256SUMS so far
}

// build writes an archive for each platform, the chart, and their checksums.
func (r *release) build(platforms []string) error {
	out, err := output(nil, "git", "log", "-1", "--no-show-signature", "--format=%ct")
	if err != nil {
		return fmt.Errorf("make dist needs a git clone: %w", err)
	}
	seconds, err := strconv.ParseInt(strings.TrimSpace(out), 10, 64)
	if err != nil {
		return fmt.Errorf("read the time of the commit: %w", err)
	}
	r.committed = time.Unix(seconds, 0)
	if err := os.MkdirAll(outputDir, 0o755); err != nil {
		return err
	}
	for _, platform := range platforms {
		if err := r.packBinary(platform); err != nil {
			return fmt.Errorf("build for %s: %w", platform, err)
		}
	}
	if err := r.packChart(); err != nil {
		return fmt.Errorf("pack the chart: %w", err)
	}
	fmt.Print(&r.sums)
	return os.WriteFile(filepath.Join(outputDir, "SHA256SUMS"), r.sums.Bytes(), 0o644)
}

func (r *release) packBinary(platform string) error {
	goos, goarch, ok := strings.Cut(platform, "/")
	if !ok {
		return fmt.Errorf("%q is not a platform; write OS/ARCH, such as linux/amd64", platform)
	}
	log.Printf("Building for %s. The first build takes a minute or two.", platform)
	work, err := os.MkdirTemp("", "dist")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	binary := filepath.Join(work, "cluster")
	env := append([]string{"GOOS=" + goos, "GOARCH=" + goarch}, buildEnv...)
	if _, err := output(env, "go", "build", "-ldflags", r.ldflags, "-o", binary, "./cmd/cluster"); err != nil {
		return err
	}
	files, err := licenses(env, "./cmd/cluster")
	if err != nil {
		return err
	}
	files["bin/cluster"] = binary
	for _, file := range companions {
		files[file] = file
	}
	name := fmt.Sprintf("chainmail-%s-%s-%s", r.version, goos, goarch)
	return r.write(name+".tar.gz", name, files)
}

// packChart writes the chart as helm package would.
func (r *release) packChart() error {
	const dir = "deploy/chart/"
	out, err := output(nil, "git", "ls-files", dir)
	if err != nil {
		return err
	}
	files := map[string]string{}
	for _, file := range strings.Fields(out) {
		files[strings.TrimPrefix(file, dir)] = file
	}
	return r.write("chainmail-"+r.version+".tgz", "chainmail", files)
}

// write stores an archive, and notes its checksum.
func (r *release) write(name, top string, files map[string]string) error {
	data, err := archive(top, files, r.committed)
	if err != nil {
		return err
	}
	fmt.Fprintf(&r.sums, "%x  %s\n", sha256.Sum256(data), name)
	return os.WriteFile(filepath.Join(outputDir, name), data, 0o644)
}

// output runs a program with further environment variables, and returns what it prints.
func output(env []string, program string, args ...string) (string, error) {
	cmd := exec.Command(program, args...)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w", program, args[0], err)
	}
	return string(out), nil
}
