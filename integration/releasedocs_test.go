package integration

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// shownToUsers has the git pathspecs of the documents, and of the examples of the promised API.
var shownToUsers = []string{"*.md", "config.hcl.example", "examples/*/*", "*example_test.go",
	":!coordinator", ":!engine", ":!ring", ":!transport"}

// documentTests names, by package, the tests that run the examples and the documents of a release.
var documentTests = map[string][]string{
	"examples": {"TestExamples"},
	"integration": {"TestReadmeActor", "TestReadmeCluster", "TestSnippets", "TestFirstCluster", "TestReferenceCommands",
		"TestClusterOnOneMachine", "TestBook"},
}

// upgradeSteps has, by release, the script that applies the upgrade steps of the changelog to its examples.
var upgradeSteps = map[string]string{
	// These examples have no DataDir, so they must choose the store "memory".
	"0.1.0": `perl -pi -e 's/chainmail.Config\{/$&Store: "memory", /' examples/consumer/main.go examples/embed/*.go`,
}

// removeConsoleSteps is the script that keeps a release's test of the chat page out of the console, which is not promised.
const removeConsoleSteps = `find examples -maxdepth 1 -name chat_test.go \
	-exec perl -ni -e 'print unless m{/ui/#}../name=latest/ or /log-Posts/' {} +`

// The examples, snippets and commands that each release has shown to its users work with the present
// code. The release's own tests run them, because only those know its pages. They build whatever
// they run from their working directory, which has the present code.
func TestDocumentsOfReleases(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for _, r := range testenv.Sample(t, process.Releases) {
		t.Run(r.Version, func(t *testing.T) {
			release, mixed := t.TempDir(), copyOfSource(t)
			mustRun(t, mixed, `rm -r examples/*/; find . -name '*.md' -delete -o -name '*_test.go' -delete`)
			if err := errors.Join(process.CheckOut(r.Commit, release), process.CheckOut(r.Commit, mixed, shownToUsers...)); err != nil {
				t.Fatal(err)
			}
			mustRun(t, mixed, upgradeSteps[r.Version])
			mustRun(t, release, removeConsoleSteps)
			removePrintedText(t, filepath.Join(mixed, "docs/operate"))

			t.Run("go test", func(t *testing.T) {
				// The only tests in mixed are the release's example functions, and those of its example programs.
				out := mustRun(t, mixed, "go test -vet=off -count=1 -v ./...")
				wantPassed(t, out, `Example\w*`, `Test\w+`)
			})
			for pkg, names := range documentTests {
				t.Run(pkg, func(t *testing.T) {
					tests := filepath.Join(t.TempDir(), "tests")
					mustRun(t, release, "go test -vet=off -tags nightly -c -o "+tests+" ./"+pkg)
					flags := " -test.v -test.skip TestExamples/console" // the console is not promised
					out := mustRun(t, filepath.Join(mixed, pkg), tests+flags+" -test.run '^("+strings.Join(names, "|")+")$'")
					wantPassed(t, out, names...)
				})
			}
		})
	}
}

// removePrintedText removes what the commands print from the runbooks below dir. Text for people is
// not promised, so the commands only have to succeed.
func removePrintedText(t *testing.T, dir string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(page string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(page) != ".md" {
			return err
		}
		text := fenced.ReplaceAllStringFunc(readFile(t, page), func(block string) string {
			if strings.HasPrefix(block, "```\n") {
				return ""
			}
			return block
		})
		return os.WriteFile(page, []byte(text), 0o600)
	})
	if err != nil {
		t.Fatal(err)
	}
}

// wantPassed checks that the output of go test -v shows a passed test for each expression. A test
// that is missing or skipped would prove nothing.
func wantPassed(t *testing.T, out string, names ...string) {
	t.Helper()
	t.Log("\n" + strings.Join(submatches(`(?m)^( *--- .*)`, out), "\n"))
	for _, name := range names {
		if !regexp.MustCompile(`(?m)^--- PASS: ` + name + ` `).MatchString(out) {
			t.Errorf("got no passed test %s:\n%s", name, out)
		}
	}
}
