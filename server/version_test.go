package server

import (
	"bytes"
	"os"
	"regexp"
	"runtime/debug"
	"testing"
)

func TestCommitIsThatOfChainmail(t *testing.T) {
	const (
		own    = "example.com/you/chainmail"
		hash   = "0123456789abcdef0123456789abcdef01234567"
		pseudo = "v0.2.1-0.20270102030405-fedcba987654"
	)
	clone := func(modified string) []debug.BuildSetting {
		return []debug.BuildSetting{{Key: "vcs.revision", Value: hash}, {Key: "vcs.modified", Value: modified}}
	}
	main := func(version string, settings []debug.BuildSetting) debug.BuildInfo {
		return debug.BuildInfo{Main: debug.Module{Path: own, Version: version}, Settings: settings}
	}
	// The application is built from a clone of its own, and has another dependency with a commit.
	application := func(version string, replace *debug.Module) debug.BuildInfo {
		return debug.BuildInfo{
			Main:     debug.Module{Path: "shop", Version: "v0.0.0-20270102030405-0123456789ab"},
			Settings: clone("false"),
			Deps: []*debug.Module{
				{Path: own + "/server/tracing", Version: "v0.0.0-20270102030405-aaaaaaaaaaaa"},
				{Path: own, Version: version, Replace: replace},
			},
		}
	}
	for _, c := range []struct {
		name string
		info debug.BuildInfo
		want string
	}{
		{"clone", main("v0.2.0", clone("false")), "0123456789ab"},
		{"clone with changes", main("v0.2.0+dirty", clone("true")), "0123456789ab-dirty"},
		{"copy without git", main("(devel)", nil), ""},
		{"go install of a commit", main(pseudo, nil), "fedcba987654"},
		{"go install of a tag", main("v0.2.0", nil), "v0.2.0"},
		{"dependency", application(pseudo, nil), "fedcba987654"},
		{"replaced by a git URL", application("v0.0.0", &debug.Module{Version: pseudo}), "fedcba987654"},
		{"replaced by a directory", application(pseudo, &debug.Module{Version: "(devel)"}), ""},
		{"no modules", debug.BuildInfo{Settings: clone("false")}, ""},
	} {
		if got := commitOf(&c.info, own); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// Helm needs the version in the chart's own file, so make reference copies it there.
func TestReferenceOfChartVersion(t *testing.T) {
	const file = "../deploy/chart/Chart.yaml"
	got, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	want := regexp.MustCompile(`(?m)^version: \S+`).ReplaceAll(got, []byte("version: "+Version))
	switch {
	case bytes.Equal(got, want):
	case !*update:
		t.Errorf("%s does not have the version %s; run make reference", file, Version)
	default:
		if err := os.WriteFile(file, want, 0o644); err != nil {
			t.Fatal(err)
		}
	}
}
