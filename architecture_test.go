//go:build !race

// These tests only read source files, so the race detector has nothing to find.

package chainmail

import (
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"chainmail/internal/testenv"
)

// direction lists the forbidden imports, direct and indirect, with the reasons. Packages of this
// module begin with a dot.
var direction = []struct{ pkg, not, why string }{
	{"./ring", "./", "the ring is pure and knows nobody"},
	{"./ring", "net", "the ring does no I/O"},
	{"./coordinator/membership", "github.com/hashicorp/raft", "the log's state is pure"},
	{"./coordinator/membership", "net", "the log's state is pure"},
	{"./coordinator/membership", "./engine", "the log does not know the engine"},
	{"./engine/core", "./coordinator", "the core knows placements, not the log"},
	{"./engine/core", "./transport", "the core says what is sent, not how"},
	{"./engine/core", "net", "the core is pure"},
	{"./engine/kinds", "net", "it is pure, and so are the due times that it imports"},
	{"./engine/dedup", "net", "dedup tables are pure"},
	{"./engine", "./coordinator", "internal/member connects them"},
	{"./engine", "./transport", "internal/member connects them"},
	{"./engine", "github.com/hashicorp/raft", "Raft is never in the path of reads and writes"},
	{"./engine", "github.com/cockroachdb/pebble/v2", "the engine knows what a store does, not which one it is"},
	{"./engine", "github.com/jackc/pgx/v5", "the engine knows what a store does, not which one it is"},
	{"./transport", "./", "the transport moves bytes"},
	{"./transport", "github.com/hashicorp/raft", "only the coordinator knows Raft"},
	{"./coordinator", "./engine", "internal/member connects them"},
	{"./coordinator", "./transport", "internal/member connects them"},
	{"./internal/disk", "./", "it knows files, not what is in them"},
	{"./internal/syncx", "./", "it only starts goroutines"},
	{"./client", "github.com/hashicorp/raft", "clients need neither a log nor a store"},
	{"./client", "go.etcd.io/bbolt", "clients need neither a log nor a store"},
	{"./client", "github.com/cockroachdb/pebble/v2", "clients need neither a log nor a store"},
	{"./client", "github.com/jackc/pgx/v5", "clients need neither a log nor a store"},
	{"./client", "github.com/prometheus", "clients have no metrics of members"},
	{"./client", "database/sql", "clients need neither a log nor a store"},
	{".", "./internal/testenv", "programs that embed the package get no test code"},
	{"./server", "./internal/testenv", "programs that embed the package get no test code"},
	{".", "./server", "embedders get the command, the HTTP API and metrics only if they import them"},
	{".", "github.com/jackc/pgx/v5", "only programs that import engine/store/postgres get the driver"},
	{"./server/httpapi", "github.com/spf13/cobra", "the HTTP API does not need the command"},
	{"./server/httpapi", "github.com/jackc/pgx/v5", "only programs that import engine/store/postgres get the driver"},
	{"./server", "github.com/jackc/pgx/v5", "only programs that import engine/store/postgres get the driver"},
	{"./server", "./cmd", "only the command cluster has the demo and its data"},
	{"./cmd/cluster", "./integration", "tests are no part of the command"},
	{"./cmd/cluster", "./examples", "examples are there to be changed"},
	{".", "github.com/hashicorp/hcl/v2", "files are the command's"},
}

// layers orders the packages of the product from the bottom up. A package imports only packages of lower
// layers, so each of them can be read and tested without those above it.
var layers = []string{
	"ring rpc transport internal/binenc internal/descriptors internal/detector internal/logging internal/dns " +
		"internal/plural internal/schema internal/syncx internal/watchdog",
	"internal/view",
	"admin engine/protocol internal/disk internal/rings internal/process internal/subcommand",
	"engine/core engine/due engine/store internal/pki internal/pki/certs internal/upgrade",
	"engine/dedup engine/kinds internal/snapshot",
	"coordinator/membership engine/store/pebble engine/store/postgres engine/wire engine/messages internal/changes",
	"coordinator/msgpack",
	"coordinator engine internal/calls",
	"internal/host",
	"actor internal/report",
	"actor/counter actor/cron actor/kv actor/lock actor/queue internal/member topic workflow",
	". client",
	"chainmailtest server/internal/config server/internal/kube server/api server/metrics",
	"server/httpapi server/rows",
	"server cmd/cluster/demo/load cmd/cluster/demo/navaids",
	"cmd/cluster/demo",
	"cmd/cluster",
}

// hidden lists packages of lower layers that a package must not import directly.
var hidden = map[string]string{
	"internal/calls": "engine engine/core coordinator",
	"internal/host":  "engine engine/core coordinator",
	"actor":          "engine engine/core engine/protocol engine/kinds engine/dedup engine/due coordinator",
}

func TestLayers(t *testing.T) {
	t.Parallel()
	layer := map[string]int{}
	for i, names := range layers {
		for _, name := range strings.Fields(names) {
			layer[name] = i + 1
		}
	}
	module := reflect.TypeFor[Node]().PkgPath()
	forTests := regexp.MustCompile(`^(examples|integration|internal/testenv)|/(storetest|pgtest)$`)
	for _, line := range list(t, "-f", `{{.ImportPath}} {{join .Imports " "}}`, "./...") {
		var own []string // the package, and those of this module that it imports
		for _, p := range strings.Fields(line) {
			if rest, ok := strings.CutPrefix(p+"/", module+"/"); ok {
				own = append(own, path.Clean(rest))
			}
		}
		pkg := own[0]
		if forTests.MatchString(pkg) {
			continue
		}
		if layer[pkg] == 0 {
			t.Errorf("%s is in no layer", pkg)
		}
		for _, dep := range own[1:] {
			if layer[dep] == 0 || layer[dep] >= layer[pkg] || slices.Contains(strings.Fields(hidden[pkg]), dep) {
				t.Errorf("%s in layer %d imports %s in layer %d", pkg, layer[pkg], dep, layer[dep])
			}
		}
	}
}

func TestLineWidth(t *testing.T) {
	t.Parallel()
	const maxColumns = 140
	err := filepath.WalkDir(".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(file, ".go") {
			return err
		}
		text, err := os.ReadFile(file)
		for i, line := range strings.Split(string(text), "\n") {
			if n := utf8.RuneCountInString(line) + 3*strings.Count(line, "\t"); n > maxColumns {
				t.Errorf("%s:%d has %d columns, want at most %d", file, i+1, n, maxColumns)
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// allowed has the exceptions from direction, by package.
var allowed = map[string][]string{"./internal/disk": {"./internal/syncx"}}

func TestImports(t *testing.T) {
	t.Parallel()
	deps := map[string][]string{}
	module := reflect.TypeFor[Node]().PkgPath()
	for _, line := range list(t, "-f", `{{.ImportPath}} {{join .Deps " "}}`, "./...") {
		names := strings.Fields(strings.ReplaceAll(" "+line, " "+module, " ."))
		deps[names[0]] = names
	}
	for pkg, imports := range deps {
		if strings.HasPrefix(pkg, "./internal/") && slices.Contains(imports, ".") {
			t.Errorf("%s imports the root package, which is above everything in internal/", pkg)
		}
	}
	for _, d := range direction {
		if deps[d.pkg] == nil {
			t.Errorf("there is no package %s", d.pkg)
		}
		for _, dep := range deps[d.pkg] {
			banned := dep == d.not || strings.HasPrefix(dep, strings.TrimSuffix(d.not, "/")+"/")
			if banned && dep != d.pkg && !slices.Contains(allowed[d.pkg], dep) && !strings.HasPrefix(dep, "net/netip") {
				t.Errorf("%s imports %s: %s", d.pkg, dep, d.why)
			}
		}
	}
}

// The picture at the top of docs/architecture.md shows exactly the top-level directories.
func TestPictureMatchesDirectories(t *testing.T) {
	files, err := exec.Command("git", "ls-files").Output()
	if err != nil {
		t.Skipf("not a clone: %v", err)
	}
	find := func(pattern, text string) []string {
		found := regexp.MustCompile(pattern).FindAllString(text, -1)
		slices.Sort(found)
		return slices.Compact(found)
	}
	picture := strings.Split(readFile(t, "docs/architecture.md"), "```")[1]
	got := find(`\w+/`, picture)
	want := find(`(?m)^\w+/`, string(files))
	if !slices.Equal(got, want) {
		t.Errorf("the picture shows %v, want %v", got, want)
	}
}

// Each name in docs/architecture.md occurs in one of the files that its line names.
func TestArchitecture(t *testing.T) {
	text, err := os.ReadFile("docs/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(text), "\n## To change something\n")
	quoted := regexp.MustCompile("`([^`]+)`")
	lines := 0
	for line := range strings.Lines(table) {
		cells := strings.Split(line, "|")
		if len(cells) != 5 || !strings.Contains(line, "`") {
			continue
		}
		lines++
		var code strings.Builder
		for _, file := range quoted.FindAllStringSubmatch(cells[2], -1) {
			b, err := os.ReadFile(file[1])
			if err != nil {
				t.Errorf("%s: %v", strings.TrimSpace(cells[1]), err)
			}
			code.Write(b)
		}
		for _, name := range quoted.FindAllStringSubmatch(cells[3], -1) {
			if !regexp.MustCompile(`\b` + name[1] + `\b`).MatchString(code.String()) {
				t.Errorf("%s: %s is not in %s", strings.TrimSpace(cells[1]), name[1], strings.TrimSpace(cells[2]))
			}
		}
	}
	if lines < 10 {
		t.Errorf("the table has %d lines", lines)
	}
}

// Each guarantee of docs/guarantees.md names a test. The gate runs these tests, and those of
// docs/interactions.md.
func TestGuaranteesAreTestedInTheGate(t *testing.T) {
	text := readFile(t, "docs/guarantees.md")
	promised, _, _ := strings.Cut(text, "\n## What is not promised")
	guarantees := regexp.MustCompile(`(?m)^\d+\. \*\*`).Split(promised, -1)[1:]
	if len(guarantees) == 0 {
		t.Fatal("found no guarantees")
	}
	for i, guarantee := range guarantees {
		if !testReference.MatchString(guarantee) {
			t.Errorf("guarantee %d names no test", i+1)
		}
	}
	text += readFile(t, "docs/interactions.md")
	nightly := regexp.MustCompile(`testenv\.(SkipUnless|Program)|pgtest\.`)
	for _, test := range testReference.FindAllStringSubmatch(text, -1) {
		_, body, found := strings.Cut(testsIn(t, test[1]), "\nfunc "+test[2]+"(")
		body, _, _ = strings.Cut(body, "t.Run(") // single cases may be nightly
		body, _, _ = strings.Cut(body, "\n}\n")
		if !found || nightly.MatchString(body) {
			t.Errorf("%s does not exist, or the gate does not run it", test[0])
		}
	}
}

// Each section and file of the documentation that a text, an error or a comment names exists. So
// does the code that a document links to.
func TestLinks(t *testing.T) {
	testenv.SkipIfRace(t)
	t.Parallel()
	files, err := exec.Command("git", "ls-files", "--cached", "--others", "--exclude-standard",
		"*.go", "*.md", "*.hcl.example", "*.yml", "*.yaml", "*.service").Output()
	if err != nil {
		t.Skipf("not a clone: %v", err)
	}
	sections := map[string]string{} // the titles of each file as GitHub links to them, each between two #
	title := regexp.MustCompile("(?m)^#+ (.+)$")
	anchors := func(file string) string {
		if sections[file] == "" {
			text, err := os.ReadFile(file)
			if err != nil {
				return ""
			}
			all := "#"
			for _, m := range title.FindAllStringSubmatch(string(text), -1) {
				all += strings.ReplaceAll(regexp.MustCompile(`[^\w\- ]`).ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") + "#"
			}
			sections[file] = all
		}
		return sections[file]
	}
	link := regexp.MustCompile(`\]\(([\w./-]*\.md)?(?:#([\w-]+))?\)|\b(docs/[\w/-]+\.md)(?:#([\w-]+))?`)
	for _, file := range strings.Fields(string(files)) {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // deleted, and not committed yet
		}
		if path.Ext(file) == ".md" {
			checkCodeLinks(t, file, string(text))
		}
		for _, m := range link.FindAllStringSubmatch(string(text), -1) {
			to, section := m[3], m[4]
			if to == "" {
				to, section = path.Join(path.Dir(file), m[1]), m[2]
				if m[1] == "" {
					to = file
				}
			}
			if all := anchors(to); all == "" || section != "" && !strings.Contains(all, "#"+section+"#") {
				t.Errorf("%s: nothing is at %s", file, m[0])
			}
		}
	}
}

// codeLink matches a relative link to a Go file or to test data, and its text if that is an
// identifier in backquotes.
var codeLink = regexp.MustCompile("(?:\\[`(\\w+)`)?" + `\]\(([\w./-]+\.go|[\w./-]*testdata/[\w./-]+)\)`)

// checkCodeLinks checks that each source file that a document links to exists, and declares the
// identifier that the link names.
func checkCodeLinks(t *testing.T, file, text string) {
	t.Helper()
	for _, m := range codeLink.FindAllStringSubmatch(text, -1) {
		name, target := m[1], path.Join(path.Dir(file), m[2])
		source, err := os.ReadFile(target)
		if err != nil {
			t.Errorf("%s: nothing is at %s", file, target)
			continue
		}
		declaration := regexp.MustCompile(`(?m)^(func|type|var|const) (\([^)]*\) )?` + name + `\b`)
		if name != "" && !declaration.Match(source) {
			t.Errorf("%s: %s does not declare %s", file, target, name)
		}
	}
}

// testReference matches the package and the name of a test in a document.
var testReference = regexp.MustCompile("`([a-z/]+)\\.(Test\\w+)`")

// TestRulesHaveTests checks that each rule in docs/security.md names tests, and that these tests
// exist.
func TestRulesHaveTests(t *testing.T) {
	const rules = 33
	row := regexp.MustCompile(`(?m)^\| \d+ \|.*$`)
	rows := row.FindAllString(readFile(t, "docs/security.md"), -1)
	if len(rows) != rules {
		t.Errorf("%d rules, want %d", len(rows), rules)
	}
	sources := map[string]string{} // of the tests, by package
	for _, r := range rows {
		tests := testReference.FindAllStringSubmatch(r, -1)
		if len(tests) == 0 {
			t.Errorf("no test: %s", r)
		}
		for _, x := range tests {
			if sources[x[1]] == "" {
				sources[x[1]] = testsIn(t, x[1])
			}
			if !strings.Contains(sources[x[1]], "\nfunc "+x[2]+"(t *testing.T)") {
				t.Errorf("there is no test %s.%s: %s", x[1], x[2], r)
			}
		}
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// testsIn returns the source of all test files in a directory. "chainmail" is the root.
func testsIn(t *testing.T, dir string) string {
	t.Helper()
	if dir == "chainmail" {
		dir = "."
	}
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for _, f := range files {
		all.WriteString(readFile(t, f))
	}
	return all.String()
}

// TestLogsHashKeys finds log calls that show a key by its name, also those that no test makes.
func TestLogsHashKeys(t *testing.T) {
	call := regexp.MustCompile(`\.(?:Trace|Debug|Info|Warn|Error)\("[^\n]*"key", ([^\n,]+)`)
	found := 0
	err := filepath.WalkDir(".", func(path string, _ os.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		for _, m := range call.FindAllStringSubmatch(string(source), -1) {
			if found++; !strings.HasSuffix(m[1], ".Hashed()") {
				t.Errorf("%s logs the name of a key: %s", path, m[0])
			}
		}
		return err
	})
	if err != nil || found == 0 {
		t.Errorf("%d log calls with a key, %v", found, err)
	}
}
