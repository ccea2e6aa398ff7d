package server

import (
	"cmp"
	"fmt"
	"io"
	"path"
	"reflect"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/upgrade"
)

// Version is the version of Chainmail. An application reports its own with [Program.Version].
const Version = "0.7.0"

// linkedCommit is the commit that make build and make dist pass to the linker.
var linkedCommit string

// archivedCommit is the commit of a source archive. git archive fills it in; see .gitattributes.
const archivedCommit = "$Format:%H$"

func versionCmd(c *cli) *cobra.Command {
	cmd := newCommand("version", cobra.NoArgs, "Print the versions of this program and of Chainmail")
	cmd.RunE = func(*cobra.Command, []string) error {
		v := struct {
			Version   string         `json:"version"`
			Chainmail string         `json:"chainmail"`
			Commit    string         `json:"commit"` // of Chainmail; empty if it is unknown
			Supports  admin.Versions `json:"supports"`
		}{c.program.Version, Version, commit(), upgrade.Supported()}
		return c.Print(v, func(w io.Writer) {
			fmt.Fprintf(w, "%s %s, built with Chainmail %s, supports cluster %s\n",
				c.name, cmp.Or(v.Version, "(no version)"), v.Chainmail, v.Supports)
			fmt.Fprintf(w, "Chainmail commit %s\n", cmp.Or(v.Commit, "unknown"))
		})
	}
	return cmd
}

// commit returns the commit of Chainmail that this program was built from, or "".
func commit() string {
	var recorded, archived string
	if info, ok := debug.ReadBuildInfo(); ok {
		module := path.Dir(reflect.TypeFor[admin.Versions]().PkgPath()) // make module may have changed it
		recorded = commitOf(info, module)
	}
	if !strings.HasPrefix(archivedCommit, "$") {
		archived = fmt.Sprintf("%.12s", archivedCommit)
	}
	return cmp.Or(linkedCommit, recorded, archived)
}

// pseudoVersion matches the end of a module version that names a commit.
var pseudoVersion = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12})$`)

// commitOf returns the commit of a module in a build, or "". For a module that was fetched by its
// tag, Go records only that, so it returns the tag.
func commitOf(info *debug.BuildInfo, module string) string {
	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	// The settings describe the main module. In an application, they have the application's commit.
	if revision := settings["vcs.revision"]; revision != "" && info.Main.Path == module {
		if settings["vcs.modified"] == "true" {
			return fmt.Sprintf("%.12s-dirty", revision)
		}
		return fmt.Sprintf("%.12s", revision)
	}
	for _, m := range append([]*debug.Module{&info.Main}, info.Deps...) {
		version := cmp.Or(m.Replace, m).Version
		if m.Path != module || version == "(devel)" {
			continue
		}
		if match := pseudoVersion.FindStringSubmatch(version); match != nil {
			return match[1]
		}
		return version
	}
	return ""
}

// expandVersionFlag replaces the flag --version of root with the command version. Cobra's own flag
// would ignore --format, and an application's replacement of that command.
func expandVersionFlag(root *cobra.Command, args []string) []string {
	i := slices.Index(args, "--version")
	if cmd, _, _ := root.Find(args); i < 0 || cmd != root {
		return args
	}
	return slices.Concat([]string{"version"}, args[:i], args[i+1:])
}
