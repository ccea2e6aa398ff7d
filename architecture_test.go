//go:build !race

// These tests only read source files, so the race detector has nothing to find.

package chainmail

import (
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/test/testenv"
)

// layer is a row of the table layers.
type layer struct {
	packages string
	without  string // prefixes of what these packages must not import, even indirectly; * is the whole module
	hidden   string // packages of lower layers that they must not import directly
	why      string
}

const (
	raftAndStores = "github.com/hashicorp/raft go.etcd.io/bbolt github.com/cockroachdb/pebble/v2 " + postgres
	postgres      = "github.com/jackc/pgx/v5"
	optional      = postgres + " github.com/minio/minio-go/v7"
	actors        = "internal/actors"
	httpAPI       = "internal/api server"
)

// layers orders the packages of the product from the bottom up. A package imports only packages of earlier
// rows, so each of them can be read and tested without those after it.
var layers = []layer{
	{packages: "internal/syncx"},
	{packages: "internal/binenc internal/budget internal/descriptors internal/detector internal/logging internal/dns internal/plural " +
		"internal/batch internal/errorx internal/msgpack internal/textio internal/watchdog rpc server/internal/escape"},
	{packages: "internal/localuser internal/peer internal/machine internal/raw"},
	{packages: "ring", without: "* net", why: "the ring is pure, and knows nobody"},
	{packages: "transport", without: "rpc ring internal/peer " + raftAndStores, why: "it moves bytes"},
	{packages: "internal/view internal/disk"},
	{packages: "admin internal/rings internal/process internal/subcommand internal/pki internal/pki/certs"},
	{packages: "internal/upgrade"},

	// Membership, replication, handoff and storage. None of this knows what an actor is.
	{packages: "engine/protocol"},
	{packages: "engine/core", without: "transport net", why: "the core is pure: it says what is sent, not how"},
	{packages: "engine/store"},
	{packages: "engine/store/pebble engine/store/postgres engine/wire"},
	{packages: "engine", without: "transport " + raftAndStores,
		why: "internal/member connects it to the transport and a store, and Raft is never in the path of a call"},
	{packages: "coordinator/membership", without: "engine net " + raftAndStores, why: "the state of the Raft log is pure"},
	{packages: "coordinator/command internal/balance"},
	{packages: "coordinator/internal/raftstore"},
	{packages: "coordinator", without: "engine transport", why: "internal/member connects them"},

	// Actors.
	{packages: actors + "/due " + actors + "/schema"},
	{packages: actors + "/codec", without: "engine coordinator rpc net", why: "it knows only Go types and bytes"},
	{packages: actors + "/dedup"},
	{packages: actors + "/kinds", without: "net", why: "it is pure, and so is dedup"},
	{packages: actors + "/messages " + actors + "/changes"},
	{packages: "internal/snapshot internal/backup/destination"},
	{packages: "internal/backup server/s3"},
	{packages: actors + "/calls", hidden: "engine engine/core coordinator"},
	{packages: actors + "/logs", hidden: "engine engine/core coordinator"},
	{packages: actors + "/host", hidden: "engine engine/core coordinator"},
	{packages: "actor", hidden: "engine engine/core engine/protocol coordinator " + actors + "/kinds " + actors + "/dedup " +
		actors + "/due"},
	{packages: "actor/counter actor/cron actor/kv actor/lock actor/queue topic workflow"},

	// Members, clients and their interfaces.
	{packages: "client", without: raftAndStores + " github.com/prometheus database/sql",
		why: "clients have no log, no store and no metrics of members"},
	{packages: "internal/scan internal/status"},
	{packages: "internal/member"},
	{packages: "internal/restore internal/transfer", without: httpAPI,
		why: "an operation is below its interfaces, so that Go programs can call it"},
	{packages: "internal/founding"},
	{packages: "internal/rows internal/save", without: httpAPI, why: "Go programs use them without HTTP"},
	{packages: ".", without: optional + " github.com/hashicorp/hcl/v2", why: "embedders get them only if they import them"},
	{packages: "chainmailtest server/internal/config internal/api server/metrics"},
	{packages: "server/httpapi client/remote", without: optional + " github.com/spf13/cobra", why: "the HTTP API does not need the command"},
	{packages: "server/internal/agent", without: optional + " github.com/spf13", why: "the agent knows no command and no flag"},
	{packages: "server", hidden: actors + "/dedup " + actors + "/logs " + actors + "/messages",
		without: optional, why: "only programs that import engine/store/postgres or server/s3 get their libraries"},
	{packages: "internal/demo/load cmd/cluster/demo/navaids"},
	{packages: "internal/demo"},
	{packages: "cmd/cluster"},
}

func TestLayers(t *testing.T) {
	t.Parallel()
	row := map[string]int{}
	for i, l := range layers {
		for _, name := range strings.Fields(l.packages) {
			row[name] = i + 1
		}
	}
	module := reflect.TypeFor[Node]().PkgPath()
	shorten := func(pkg string) (name string, isOwn bool) {
		rest, isOwn := strings.CutPrefix(pkg+"/", module+"/")
		return path.Clean(rest), isOwn
	}
	forTests := regexp.MustCompile(`^(examples|integration|internal/test|internal/tools)|/(store|cluster)test$`)
	for _, line := range list(t, "-f", `{{.ImportPath}}|{{join .Imports " "}}|{{join .Deps " "}}`, "./...") {
		parts := strings.Split(line, "|")
		pkg, _ := shorten(parts[0])
		if forTests.MatchString(pkg) {
			continue
		}
		if row[pkg] == 0 {
			t.Errorf("%s is in no layer", pkg)
			continue
		}
		l := layers[row[pkg]-1]
		for _, dep := range strings.Fields(parts[2]) {
			name, isOwn := shorten(dep)
			isHidden := slices.Contains(strings.Fields(parts[1]), dep) && slices.Contains(strings.Fields(l.hidden), name)
			if isOwn && (row[name] == 0 || row[name] >= row[pkg] || isHidden) {
				t.Errorf("%s in layer %d imports %s in layer %d", pkg, row[pkg], name, row[name])
			}
			for _, banned := range strings.Fields(l.without) {
				if banned == "*" && isOwn || strings.HasPrefix(name+"/", banned+"/") && name != "net/netip" {
					t.Errorf("%s imports %s: %s", pkg, name, l.why)
				}
			}
		}
	}
}

// If a package has internal tests, go test compiles again each package that imports it and that its tests import.
// So a test that needs higher layers belongs to a package without internal tests, or to the higher layer.
func TestTestsDoNotCompileTheProductAgain(t *testing.T) {
	t.Parallel()
	// These tests use unexported names, or would cost more as a program of their own, which must be linked.
	allowed := map[string]string{
		".":                      "chainmailtest",
		"client":                 "chainmailtest",
		"coordinator/membership": "coordinator/command",
		"engine/store":           "engine/store/internal/storetest engine/store/pebble engine/store/postgres",
		"server":                 "internal/demo",
		actors + "/host":         "actor internal/scan internal/status internal/member internal/transfer internal/rows",
	}
	module := reflect.TypeFor[Node]().PkgPath()
	shorten := func(pkg string) string { return path.Clean(strings.TrimPrefix(pkg+"/", module+"/")) }
	for _, line := range list(t, "-test", "-deps", "-f", "{{if .ForTest}}{{.ForTest}} {{.ImportPath}}{{end}}", "./...") {
		names := strings.Fields(line)
		tested, compiled := shorten(names[0]), shorten(strings.TrimSuffix(names[1], "_test"))
		if compiled != tested && !slices.Contains(strings.Fields(allowed[tested]), compiled) {
			t.Errorf("the tests of %s compile %s again; move those that import it to another directory", tested, compiled)
		}
	}
}

// The picture at the top of docs/internals/architecture.md shows exactly the top-level directories.
func TestPictureMatchesDirectories(t *testing.T) {
	files, err := exec.Command("git", "ls-files", ":!testdata").Output()
	if err != nil {
		t.Skipf("not a clone: %v", err)
	}
	find := func(pattern, text string) []string {
		found := regexp.MustCompile(pattern).FindAllString(text, -1)
		slices.Sort(found)
		return slices.Compact(found)
	}
	picture := strings.Split(readFile(t, "docs/internals/architecture.md"), "```")[1]
	got := find(`\w+/`, picture)
	want := find(`(?m)^\w+/`, string(files))
	if !slices.Equal(got, want) {
		t.Errorf("the picture shows %v, want %v", got, want)
	}
}

// Each name in docs/internals/code.md occurs in one of the files that its line names.
func TestArchitecture(t *testing.T) {
	text, err := os.ReadFile("docs/internals/code.md")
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

// testTables is the page that names the tests of each promise.
const testTables = "integration/guarantees.md"

// testRows returns the rows of the table in one section of testTables. Each must name a test.
func testRows(t *testing.T, section string) []string {
	t.Helper()
	_, text, _ := strings.Cut(readFile(t, testTables), "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	rows := regexp.MustCompile(`(?m)^\|.*$`).FindAllString(text, -1)
	if len(rows) <= 2 {
		t.Fatalf("%s has no table in the section %q", testTables, section)
	}
	rows = rows[2:] // without the header
	for _, row := range rows {
		if !testReference.MatchString(row) {
			t.Errorf("%s: this row names no test: %s", testTables, row)
		}
	}
	return rows
}

// Each guarantee of docs/concepts/guarantees.md has a row in testTables, with the same number and
// title. The gate runs the tests of these rows, and those of the pairs of features.
func TestGuaranteesAreTestedInTheGate(t *testing.T) {
	guarantee := regexp.MustCompile(`(?m)^(\d+)\. \*\*([^*]+?)\.?\*\*`)
	guarantees := guarantee.FindAllStringSubmatch(readFile(t, "docs/concepts/guarantees.md"), -1)
	rows := testRows(t, "Guarantees")
	if len(rows) != len(guarantees) {
		t.Fatalf("%s has %d guarantees, want %d", testTables, len(rows), len(guarantees))
	}
	for i, g := range guarantees {
		if want := "| " + g[1] + " | " + g[2] + " |"; !strings.HasPrefix(rows[i], want) {
			t.Errorf("%s has the row %q, want one that begins with %q", testTables, rows[i], want)
		}
	}
	text := strings.Join(append(rows, testRows(t, "Pairs of features")...), "\n")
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

// Each security rule and each part of the handoff names a test, and all tests in testTables exist.
func TestRulesHaveTests(t *testing.T) {
	const rules = 33
	if rows := testRows(t, "Security rules"); len(rows) != rules {
		t.Errorf("%d rules, want %d", len(rows), rules)
	}
	testRows(t, "The handoff")
	sources := map[string]string{} // of the tests, by package
	for _, x := range testReference.FindAllStringSubmatch(readFile(t, testTables), -1) {
		if sources[x[1]] == "" {
			sources[x[1]] = testsIn(t, x[1])
		}
		if !strings.Contains(sources[x[1]], "\nfunc "+x[2]+"(t *testing.T)") {
			t.Errorf("%s names %s, which does not exist", testTables, x[0])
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
		if path == "bin" { // make nightly installs another version of Go there
			return filepath.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		for _, m := range call.FindAllStringSubmatch(string(source), -1) {
			if found++; !strings.HasSuffix(strings.TrimRight(m[1], ")"), ".Hashed(") {
				t.Errorf("%s logs the name of a key: %s", path, m[0])
			}
		}
		return err
	})
	if err != nil || found == 0 {
		t.Errorf("%d log calls with a key, %v", found, err)
	}
}
