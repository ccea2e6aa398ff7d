//go:build !race

// These tests only read source files, so the race detector has nothing to find.

package chainmail

import (
	"os"
	"os/exec"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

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
	{"./engine", "./coordinator", "internal/member connects them"},
	{"./engine", "./transport", "internal/member connects them"},
	{"./engine", "github.com/hashicorp/raft", "Raft is never in the path of reads and writes"},
	{"./engine", "go.etcd.io/bbolt", "the engine knows what a store does, not which one it is"},
	{"./engine", "github.com/jackc/pgx/v5", "the engine knows what a store does, not which one it is"},
	{"./transport", "./", "the transport moves bytes"},
	{"./transport", "github.com/hashicorp/raft", "only the coordinator knows Raft"},
	{"./coordinator", "./engine", "internal/member connects them"},
	{"./coordinator", "./transport", "internal/member connects them"},
	{"./internal/disk", "./", "it knows files, not what is in them"},
	{"./internal/syncx", "./", "it only starts goroutines"},
	{"./internal/calls", "github.com/hashicorp/raft", "clients outside the cluster make calls too"},
	{"./internal/calls", "go.etcd.io/bbolt", "clients outside the cluster make calls too"},
	{"./internal/calls", "github.com/jackc/pgx/v5", "clients outside the cluster make calls too"},
	{"./client", "github.com/hashicorp/raft", "clients need neither a log nor a store"},
	{"./client", "go.etcd.io/bbolt", "clients need neither a log nor a store"},
	{"./client", "github.com/jackc/pgx/v5", "clients need neither a log nor a store"},
	{"./client", "github.com/prometheus", "clients have no metrics of members"},
	{"./client", "database/sql", "clients need neither a log nor a store"},
	{".", "./command", "embedders do not get the command"},
	{".", "github.com/jackc/pgx/v5", "only programs that import store/postgres get the driver"},
	{".", "github.com/prometheus", "only programs that import metrics get the library"},
	{".", "./internal/api", "only applications that import httpapi get the HTTP API"},
	{"./httpapi", "./command", "the HTTP API does not need the command"},
	{"./httpapi", "github.com/jackc/pgx/v5", "only programs that import store/postgres get the driver"},
	{"./httpapi", "github.com/prometheus", "only programs that import metrics get the library"},
	{"./command", "github.com/jackc/pgx/v5", "only programs that import store/postgres get the driver"},
	{"./command", "./internal/navaids", "only programs that import command/demo get its sample data"},
	{"./cmd/cluster", "./integration", "tests are no part of the command"},
	{"./cmd/cluster", "./examples", "examples are there to be changed"},
	{".", "github.com/hashicorp/hcl/v2", "files are the command's"},
}

// allowed has the exceptions from direction, by package.
var allowed = map[string][]string{"./internal/disk": {"./internal/syncx"}}

func TestImports(t *testing.T) {
	t.Parallel()
	deps := map[string][]string{}
	module := reflect.TypeFor[Node]().PkgPath()
	for _, d := range direction {
		if deps[d.pkg] == nil {
			out, err := exec.Command("go", "list", "-deps", d.pkg).CombinedOutput()
			if err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			deps[d.pkg] = strings.Fields(strings.ReplaceAll("\n"+string(out), "\n"+module, "\n."))
		}
		for _, dep := range deps[d.pkg] {
			banned := dep == d.not || strings.HasPrefix(dep, strings.TrimSuffix(d.not, "/")+"/")
			if banned && dep != d.pkg && !slices.Contains(allowed[d.pkg], dep) && !strings.HasPrefix(dep, "net/netip") {
				t.Errorf("%s imports %s: %s", d.pkg, dep, d.why)
			}
		}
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

// Each numbered promise of docs/guarantees.md names tests, and the gate runs them.
func TestGuaranteesAreTestedInTheGate(t *testing.T) {
	text, err := os.ReadFile("docs/guarantees.md")
	if err != nil {
		t.Fatal(err)
	}
	promises := regexp.MustCompile(`(?m)^(\d+)\. \*\*`).FindAllStringSubmatch(string(text), -1)
	if len(promises) == 0 {
		t.Fatal("found no promises")
	}
	for _, promise := range promises {
		if !regexp.MustCompile(`(?m)^\| ` + promise[1] + ` \| .*\.Test`).Match(text) {
			t.Errorf("promise %s names no test", promise[1])
		}
	}
	nightly := regexp.MustCompile(`testenv\.(SkipUnlessNightly|Program)|pgtest\.`)
	for _, test := range testReference.FindAllStringSubmatch(string(text), -1) {
		_, body, found := strings.Cut(testsIn(t, test[1]), "\nfunc "+test[2]+"(")
		body, _, _ = strings.Cut(body, "t.Run(") // single cases may be nightly
		body, _, _ = strings.Cut(body, "\n}\n")
		if !found || nightly.MatchString(body) {
			t.Errorf("%s does not exist, or the gate does not run it", test[0])
		}
	}
}

// Each section and file of the documentation that a text, an error or a comment names exists.
func TestLinks(t *testing.T) {
	testenv.SkipIfRace(t)
	t.Parallel()
	files, err := exec.Command("git", "ls-files", "--cached", "--others", "--exclude-standard", "*.go", "*.md", "*.hcl.example", "*.yml", "*.yaml", "*.service").Output()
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
