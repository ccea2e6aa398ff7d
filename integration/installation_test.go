package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"chainmail/internal/test/testenv"
	"chainmail/server"
)

// The README's ways to install work outside the checkout. Its commands run as written, except that
// they name this platform, and that git finds their URL in a local directory.
func TestInstallation(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.Program(t, "shasum")
	var install []string
	for _, s := range sections(t, "../README.md") {
		for _, b := range s.blocks {
			if s.title == "Install the binary" {
				install = append(install, b.text)
			}
		}
	}
	if len(install) != 2 {
		t.Fatalf("got %d ways to install the binary, want an archive and a git URL", len(install))
	}
	fromArchive, fromURL := install[0], install[1]

	repository := copyOfSource(t)
	commit := strings.TrimSpace(mustRun(t, repository, `git init -q -b main && git add -A
git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -qm test
git rev-parse HEAD`))[:12]
	url := submatches(`git clone https://(\S+)`, fromURL)[0]
	// Git may use files only, which Go does not count as secure. Go omits the suffix of the URL.
	redirect := "url.file://" + repository + ".insteadOf"
	localGit := []string{"GIT_ALLOW_PROTOCOL=file", "GOINSECURE=" + url, "GOPRIVATE=" + url, "GIT_CONFIG_COUNT=2",
		"GIT_CONFIG_KEY_0=" + redirect, "GIT_CONFIG_VALUE_0=https://" + url,
		"GIT_CONFIG_KEY_1=" + redirect, "GIT_CONFIG_VALUE_1=https://" + strings.TrimSuffix(url, ".git")}

	checkVersion := func(t *testing.T, program string) {
		t.Helper()
		out := mustRun(t, t.TempDir(), program+" version")
		if !strings.Contains(out, "Chainmail "+server.Version) || !strings.Contains(out, "commit "+commit+"\n") {
			t.Errorf("got %q, want version %s and commit %s", out, server.Version, commit)
		}
	}
	checkBinary := func(t *testing.T, bin string) {
		t.Helper()
		checkVersion(t, bin+"/cluster")
		if out := mustRun(t, t.TempDir(), bin+"/cluster demo"); !regexp.MustCompile(`(?m)^verdict +PASS$`).MatchString(out) {
			t.Errorf("the demo printed\n%s", out)
		}
		bootstrapAsInReadme(t, bin)
	}

	t.Run("archive", func(t *testing.T) {
		mustRun(t, repository, "make dist PLATFORMS="+runtime.GOOS+"/"+runtime.GOARCH)
		downloads, home := t.TempDir(), t.TempDir()
		if err := os.CopyFS(downloads, os.DirFS(filepath.Join(repository, "dist"))); err != nil {
			t.Fatal(err)
		}
		mustRun(t, downloads, strings.ReplaceAll(fromArchive, "linux-amd64", runtime.GOOS+"-"+runtime.GOARCH), "HOME="+home)
		checkBinary(t, filepath.Join(home, ".local/bin"))
	})
	t.Run("git URL", func(t *testing.T) {
		bin := t.TempDir()
		mustRun(t, t.TempDir(), fromURL, append(localGit, "GOBIN="+bin, "GOFLAGS="+os.Getenv("GOFLAGS")+" -buildvcs=auto")...)
		checkBinary(t, bin)
	})
	t.Run("clone", func(t *testing.T) {
		mustRun(t, repository, "make build")
		checkVersion(t, filepath.Join(repository, "bin/cluster"))
	})
	t.Run("source archive", func(t *testing.T) {
		dir := t.TempDir()
		mustRun(t, dir, "git -C "+repository+" archive HEAD | tar -x; make build")
		checkVersion(t, filepath.Join(dir, "bin/cluster"))
	})
	t.Run("dependency", func(t *testing.T) {
		dir, env := t.TempDir(), append(ownModuleCache(t), localGit...)
		goFile(t, dir, "main.go", code(t, "../README.md", "An actor", "go"))
		if out := mustRun(t, dir, code(t, "../README.md", "An actor", "sh"), env...); !strings.HasSuffix(out, "10 <nil>\n") {
			t.Errorf("the actor printed\n%s", out)
		}
		goFile(t, dir, "main.go", tutorialCode(t, "go")) // it has the command line
		mustRun(t, dir, "go mod tidy && go build -o bank", env...)
		checkVersion(t, filepath.Join(dir, "bank"))
	})
}

// mustRun runs a script that starts no member in the background, and returns what it prints.
func mustRun(t *testing.T, dir, script string, env ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-e", "-c", script)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// copyOfSource returns a directory with the files of this checkout, including uncommitted changes.
func copyOfSource(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	mustRun(t, "..", "tar -cf - --exclude=./.git --exclude=./bin --exclude=./dist . | tar -xf - -C "+dir)
	return dir
}

// ownModuleCache returns an environment in which the go command has an empty module cache, so that
// the user's keeps no version that a test has made up. Modules come from the given proxies, then
// from the user's cache, and then from the user's proxies. No host in a made-up path is asked.
func ownModuleCache(t *testing.T, proxies ...string) []string {
	t.Helper()
	cache, proxy, _ := strings.Cut(strings.TrimSpace(mustRun(t, "..", "go env GOMODCACHE GOPROXY")), "\n")
	proxies = append(proxies, "file://"+cache+"/cache/download", strings.TrimSuffix(proxy, ",direct"))
	return []string{"GOMODCACHE=" + t.TempDir(), "GOPROXY=" + strings.Join(proxies, ","),
		"GOFLAGS=-modcacherw " + os.Getenv("GOFLAGS")}
}
