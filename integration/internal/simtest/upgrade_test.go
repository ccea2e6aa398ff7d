package simtest

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"chainmail/internal/process"
	"chainmail/internal/test/overlay"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

// root is the path from this directory to the module's directory.
const root = "../../.."

var upgrades = flag.Uint64("upgrades", 8, "how many seeds TestUpgrades runs")

// TestUpgrades runs the core of each release beside this one. Members begin with the older build,
// and each restart draws one of the two, until the cluster version has risen.
func TestUpgrades(t *testing.T) {
	testenv.SkipUnlessSoak(t)
	if older.build == nil {
		for _, release := range process.Releases {
			t.Run(release.Version, func(t *testing.T) { rerunWithRelease(t, release) })
		}
		return
	}
	starts, raised := 0, 0
	for seed := range *upgrades {
		o := Draw(seed + 1)
		o.Faults.Upgrades = true
		o.Faults.Dead = false // a dead member with the older program prevents the upgrade
		o.Net.LostPurges = 0  // releases before 0.7.0 let a deleted key return then
		s := mustPass(t, o)
		starts += s.older
		if s.log.p.Cluster() == upgrade.Supported().Newest {
			raised++
		}
	}
	t.Logf("the older build started %d times, and %d of %d clusters were upgraded", starts, raised, *upgrades)
	if starts == 0 || raised == 0 {
		t.Fail()
	}
}

// rerunWithRelease runs TestUpgrades in a test binary that also has the core of a release.
func rerunWithRelease(t *testing.T, release process.Release) {
	out, err := exec.Command("go", "test", "-tags=soak", "-overlay", withOlder(t, release), "-vet=off", "-count=1",
		"-timeout=0", "-v", "-run", "^TestUpgrades$", ".", "-upgrades", fmt.Sprint(*upgrades)).CombinedOutput()
	t.Logf("%s", out)
	if err != nil || !strings.Contains(string(out), "--- PASS: TestUpgrades ") {
		t.Fatalf("got %v or a skipped test, want it to pass", err)
	}
}

// withOlder returns an overlay that adds the core of a release to this package, as the older build.
func withOlder(t *testing.T, release process.Release) string {
	dir, packages := t.TempDir(), []string{"engine/core", "engine/protocol", "engine/wire", "internal/upgrade", "internal/view"}
	if err := process.CheckOut(release.Commit, dir, packages...); err != nil {
		t.Fatal(err)
	}
	imports := regexp.MustCompile(`"[^"\s]+/(engine/core|engine/protocol|engine/wire|internal/upgrade|internal/view|ring)"`)
	here := reflect.TypeFor[Sim]().PkgPath()
	const self = "integration/internal/simtest/"
	glue, err := os.ReadFile("testdata/older.go")
	if err != nil {
		t.Fatal(err)
	}
	added := map[string]string{self + "older.go": string(glue)}
	for _, pkg := range packages {
		files, _ := filepath.Glob(filepath.Join(dir, pkg, "*.go"))
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			text = imports.ReplaceAllFunc(text, func(old []byte) []byte {
				name := path.Base(string(old))
				if name == `ring"` { // it never changes
					return []byte(`"` + path.Join(here, root, name))
				}
				return []byte(`"` + here + "/older/" + name)
			})
			added[self+"older.go"] += pairs(path.Base(pkg), string(text))
			added[path.Join(self, "older", path.Base(pkg), filepath.Base(file))] = string(text)
		}
	}
	list, err := overlay.Write(root, dir, added)
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// pairs returns code that pairs the inputs and effects in a file of the older package pkg with those of this build.
func pairs(pkg, text string) (code string) {
	for _, m := range regexp.MustCompile(`func \(\*(\w+)\) Is(Input|Effect)\(\)`).FindAllStringSubmatch(text, -1) {
		from, to := pkg+"."+m[1], "old"+pkg+"."+m[1]
		if m[2] == "Effect" {
			from, to = to, from
		}
		code += fmt.Sprintf("func init() { pair[%s, %s]() }\n", from, to)
	}
	return code
}
