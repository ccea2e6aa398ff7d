package main

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
)

var licenseName = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|patents)`)

// linkedFormat prints the name and the root of a package's module, and the directory of the package.
const linkedFormat = "{{if .Standard}}go\t{{context.GOROOT}}\t{{.Dir}}" +
	"{{else if not .Module.Main}}{{.Module.Path}}\t{{.Module.Dir}}\t{{.Dir}}{{end}}"

// licenses returns the licenses of others' code in a program, which ask to be distributed with it.
// The keys are their paths in the archive. It fails if a linked package is without a license.
func licenses(env []string, program string) (map[string]string, error) {
	out, err := output(env, "go", "list", "-deps", "-f", linkedFormat, program)
	if err != nil {
		return nil, err
	}
	files := map[string]string{"licenses/console/LICENSES.txt": "internal/api/ui/lib/LICENSES.txt"}
	for line := range strings.Lines(out) {
		fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		module, root, dir := fields[0], fields[1], fields[2]
		found, err := licensesOfPackage(root, dir)
		if err != nil {
			return nil, err
		}
		if len(found) == 0 {
			return nil, fmt.Errorf("found no license for the package in %s; ask its authors, or remove the dependency", dir)
		}
		for _, file := range found {
			files[path.Join("licenses", module, strings.TrimPrefix(file, root))] = file
		}
	}
	return files, nil
}

// licensesOfPackage returns the licenses in dir and in its parents up to root. A module often contains
// a copy of another project, which keeps its own license.
func licensesOfPackage(root, dir string) ([]string, error) {
	var found []string
	for ; strings.HasPrefix(dir, root); dir = filepath.Dir(dir) {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			if licenseName.MatchString(e.Name()) && !e.IsDir() && filepath.Ext(e.Name()) != ".go" {
				found = append(found, filepath.Join(dir, e.Name()))
			}
		}
	}
	return found, nil
}
