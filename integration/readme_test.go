package integration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// oneMachine is the section of formPage that forms a cluster without other hosts.
const oneMachine = "On one machine"

// The commands of the section oneMachine form a cluster of three with mutual TLS. They run as written,
// except that they use other loopback addresses.
func TestClusterOnOneMachine(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	commands := code(t, formPage, oneMachine, "sh")
	network, dir := loopback(t), t.TempDir()
	script := strings.ReplaceAll(commands, "127.0.0.", network) +
		"for i in 1 2 3; do cluster --http-addr " + network + "$i:8620 status --wait-ready; done\n" +
		"cluster kv put greeting hello\ncluster may-stop m3\nstop m3; start m3\n" +
		"cluster --http-addr " + network + "3:8620 status --wait-ready\ncluster kv get greeting\n"
	out, err := shell(t, dir, script)
	if err != nil || !strings.Contains(out, " 3, up 3") || !strings.Contains(out, "hello") {
		logs, _ := exec.Command("tail", "-n", "20", dir+"/m1.log", dir+"/m2.log", dir+"/m3.log").CombinedOutput()
		t.Fatalf("%v\n%s\n%s", err, out, logs)
	}
}

// tutorial is the first page for developers.
const tutorial = "../docs/develop/first-cluster.md"

// tutorialCode returns the tutorial's program (go) or its commands (sh).
func tutorialCode(t *testing.T, language string) string {
	t.Helper()
	return code(t, tutorial, map[string]string{"go": "Write the program", "sh": "Form a cluster"}[language], language)
}

// The tutorial leads from an empty directory to an actor type on three members, a client, and a
// replaced member. It runs as written, except that it uses other ports.
func TestFirstCluster(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	http, cluster := tenPorts(t), tenPorts(t)
	block := func(language string) string {
		text := tutorialCode(t, language)
		return strings.NewReplacer("862", http, "863", cluster, "=../chainmail", "="+root).Replace(text)
	}
	program := block("go")
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "bank"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "bank/main.go"), []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := shell(t, dir, block("sh")+watchOnce, "CLUSTER_HTTP_ADDR=127.0.0.1:"+http+"0")
	if err != nil || !strings.Contains(out, "\n10 <nil>\n") || !strings.Contains(out, "\n20 <nil>\n") ||
		!strings.Contains(out, "m0 m1 m3") || !strings.Contains(out, `"Balance":20`) {
		logs, _ := exec.Command("sh", "-c", "tail -n 20 "+dir+"/bank/*.log").CombinedOutput()
		t.Fatalf("%v\n%s\n%s", err, out, logs)
	}
}

// watchOnce is the other terminal of the tutorial, until it has shown something.
const watchOnce = `./bank watch account alice >watched &
until [ -s watched ]; do sleep 0.1; done
cat watched
`

// snippetImports has the imports of the snippets that show none.
const snippetImports = `package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/actor/kv"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/server"
	"chainmail/server/httpapi"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)
`

// The program of the README prints what its comment says.
func TestReadmeActor(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	file := goFile(t, t.TempDir(), "main.go", code(t, "../README.md", "An actor", "go"))
	out, err := exec.CommandContext(t.Context(), "go", "run", file).CombinedOutput()
	if want := "10 <nil>\n"; err != nil || !strings.HasSuffix(string(out), want) {
		t.Fatalf("got %q, %v, want %q", out, err, want)
	}
}

// The Go snippets of all pages compile as one program, and the tests among them pass. The only
// exception is the README's program, which TestReadmeActor runs.
func TestSnippets(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	change := code(t, "../README.md", "Change the members", "go") // statements, not declarations
	snippets := snippetImports + "func _(ctx context.Context, node *chainmail.Node) (admin.Change, error) {\n" +
		change + "return change, err\n}\n"
	separate := []string{change, code(t, "../README.md", "An actor", "go"), tutorialCode(t, "go")}
	for _, page := range markdownFiles(t) {
		text := readFile(t, page)
		for _, m := range fenced.FindAllStringSubmatchIndex(text, -1) {
			language, snippet := text[m[2]:m[3]], text[m[4]:m[5]]
			if language == "go" && !slices.Contains(separate, snippet) {
				line := 1 + strings.Count(text[:m[4]], "\n")
				snippets += fmt.Sprintf("//line %s:%d\n%s", page, line, snippet) // errors name the page
			}
		}
	}
	dir := t.TempDir()
	program := goFile(t, dir, "main.go", tutorialCode(t, "go"))
	tests := goFile(t, dir, "main_test.go", snippets)
	out, err := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-v", program, tests).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Fatalf("%v\n%s", err, out)
	}
}

// markdownFiles returns the paths of all pages of the repository.
func markdownFiles(t *testing.T) (files []string) {
	t.Helper()
	err := filepath.WalkDir("..", func(path string, d os.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != ".." && strings.HasPrefix(d.Name(), "."):
			return filepath.SkipDir
		case filepath.Ext(path) == ".md":
			files = append(files, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// goFile writes a source file and returns its path. A go command that is given this path resolves
// the file's imports in this module.
func goFile(t *testing.T, dir, name, source string) string {
	t.Helper()
	file := filepath.Join(dir, name)
	if err := os.WriteFile(file, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// tenPorts returns the first digits of ten ports that only this test uses.
func tenPorts(t *testing.T) string {
	t.Helper()
	for {
		all, err := process.Addresses(1)
		if err != nil {
			t.Fatal(err)
		}
		first := all[0]
		if !strings.HasSuffix(first, "0") {
			continue
		}
		if all, err = process.Addresses(9); err != nil {
			t.Fatal(err)
		}
		ten := strings.TrimSuffix(first, "0")
		if all[8] == ten+"9" {
			return ten[strings.LastIndex(ten, ":")+1:]
		}
	}
}

// blockTests names the tests that run the commands of each document. TestSnippets compiles the Go
// code of all documents.
var blockTests = map[string][]func(*testing.T){
	"README.md":                     {TestReadmeActor, TestSnippets, TestReadmeCluster, TestInstallation, TestDemo},
	"integration/README.md":         {TestSeedsCanBeRepeated},
	"deploy/README.md":              {TestInstall}, // and TestChart, on Linux
	"docs/develop/first-cluster.md": {TestFirstCluster},
	"docs/develop/libraries.md":     {TestGoGet},
	"docs/develop/reports.md":       {TestReports},
	"docs/operate/form.md":          {TestClusterOnOneMachine}, // and TestBook, like all runbooks
	"docs/reference/http.md":        {TestReferenceCommands},
	"docs/reference/actors.md":      {TestReferenceCommands},
	"bench/README.md":               nil, // TestCommandsOfTheReadmeAreValid, in the module bench
}

// Only documents that a test reads have commands or Go code, and the make targets that they name exist.
func TestEveryBlockIsTested(t *testing.T) {
	t.Parallel()
	command := regexp.MustCompile(`(?m)^(cluster|curl|go|make) [a-z-]`)
	makefile := readFile(t, "../Makefile")
	book := runbooks(t)
	for _, pattern := range []string{"../*.md", "../docs/*.md", "../docs/*/*.md", "../docs/*/*/*.md", "../deploy/*.md",
		"../integration/README.md"} {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			_, isTested := blockTests[strings.TrimPrefix(file, "../")]
			isRunbook := slices.Contains(book, file)
			isTested = isTested || isRunbook
			for _, b := range fenced.FindAllStringSubmatch(readFile(t, file), -1) {
				isCode := b[1] == "sh" || b[1] == "go"
				if b[1] == "sh" && !isTested || !isCode && command.MatchString(b[2]) && !isRunbook {
					t.Errorf("%s: no test runs this block; mark it as sh or go, and see blockTests:\n%s", file, b[2])
				}
			}
			for _, target := range submatches("(?m)(?:^|`)make ([a-z-]+)", readFile(t, file)) {
				if !regexp.MustCompile(`(?m)^([a-z-]+ )*` + target + `[ :]`).MatchString(makefile) {
					t.Errorf("%s names make %s, which does not exist", file, target)
				}
			}
		}
	}
}

func TestReadmeCluster(t *testing.T) {
	t.Parallel()
	bootstrapAsInReadme(t, filepath.Dir(binary))
}

// bootstrapAsInReadme forms a cluster and replaces a member, with the binary in the directory bin.
// The README's lines run as written, except that they use other ports and build nothing.
func bootstrapAsInReadme(t *testing.T, bin string) {
	t.Helper()
	stop := submatches("`(kill [^`]+)`", readFile(t, "../README.md"))[0]
	script := "make() { :; }\n" + code(t, "../README.md", "Bootstrap a cluster", "sh") +
		"echo\ncluster status --wait-ready\nwait $(cat $dir/n3.pid)\n" + stop + "\nwait\ntrap - EXIT\n"
	dir := t.TempDir()
	ports := tenPorts(t)
	out, err := shell(t, dir, strings.ReplaceAll(script, "862", ports),
		"CLUSTER_HTTP_ADDR=127.0.0.1:"+ports+"0", "CLUSTER_TIMEOUT=", "TMPDIR="+dir, "PATH="+bin+":"+os.Getenv("PATH"))
	if err != nil || !shows(out, "hello\nring n1 n2 n4") {
		logs, _ := exec.Command("sh", "-c", "tail -n 20 "+dir+"/*/*.log").CombinedOutput()
		t.Fatalf("%v\n%s\n%s", err, out, logs)
	}
}

func TestReferenceCommands(t *testing.T) {
	testenv.Program(t, "curl")
	t.Parallel()
	script := "curl() { command curl --fail --silent --show-error \"$@\"; }\n"
	for _, s := range append(sections(t, "../docs/reference/http.md"), sections(t, "../docs/reference/actors.md")...) {
		for _, b := range s.blocks {
			if b.language == "sh" {
				script += b.text
			}
		}
	}
	addr := startCluster(t, 1, process.Settings{}).members[0].HTTP
	script = "trap - EXIT\n" + strings.ReplaceAll(script, "localhost:8620", addr) + "cluster actors list cron\n"
	out, err := shell(t, t.TempDir(), script, "CLUSTER_HTTP_ADDR="+addr)
	if err != nil || !strings.Contains(out, "hello") || !strings.Contains(out, "weekly") {
		t.Fatalf("%v\n%s", err, out)
	}
}

func TestSeedsCanBeRepeated(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	script := "trap - EXIT\n" + code(t, "README.md", "Run a seed again", "sh")
	if out, err := shell(t, "..", script, "GOFLAGS="+os.Getenv("GOFLAGS")+" -vet=off"); err != nil || strings.Contains(out, "no tests") {
		t.Fatalf("%v\n%s", err, out)
	}
}
