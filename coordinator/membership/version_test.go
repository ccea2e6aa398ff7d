package membership_test

import (
	"encoding"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
)

// TestVersions compares the fields of commands and placements with testdata/fields-N, which has those
// of cluster version N. A member with an older program stops at a field that it does not know.
func TestVersions(t *testing.T) {
	fields := map[string]int{}
	list(t, fields, reflect.TypeFor[membership.Command]())
	for field, since := range fields {
		if since > 1 && !strings.Contains(field, ",omitempty") {
			t.Errorf("%q needs omitempty, because omitzero has no effect in Raft entries", field)
		}
	}
	list(t, fields, reflect.TypeFor[membership.Placement]())
	for v := 1; v <= upgrade.Supported().Newest; v++ {
		path := fmt.Sprintf("testdata/fields-%d", v)
		var have []string
		for field, since := range fields {
			if since == v {
				have = append(have, field)
			}
		}
		slices.Sort(have)
		text := strings.Join(have, "\n") + "\n"
		b, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) && *update {
			b, err = []byte(text), os.WriteFile(path, []byte(text), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
		want := strings.FieldsFunc(string(b), func(r rune) bool { return r == '\n' })
		for _, field := range have {
			if !slices.Contains(want, field) {
				t.Errorf("members with older programs do not know %q: "+
					"give the field the tag since with a new version, see CONTRIBUTING.md", field)
			}
		}
		for _, field := range want {
			if !slices.Contains(have, field) {
				t.Errorf("members with older programs use %q: keep it, and add another field", field)
			}
		}
	}
}

// list adds the fields of a type, with the cluster versions that allow them.
func list(t *testing.T, fields map[string]int, x reflect.Type) {
	switch x.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		list(t, fields, x.Elem())
	case reflect.Uint8: // the JSON has the name of the value
		if x.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
			fields[x.Name()+" "+names(x)] = 1
		}
	case reflect.Struct:
		for i := range x.NumField() {
			f, since := x.Field(i), 1
			name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
			if name == "-" {
				continue
			}
			if tag := f.Tag.Get("since"); tag != "" {
				since, _ = strconv.Atoi(tag)
				if upgrade.Allows(since) == "" {
					t.Errorf("%s.%s has the tag since:%q, but internal/upgrade has no such version", x.Name(), f.Name, tag)
				}
				if !strings.HasPrefix(options, "omit") {
					t.Errorf("%s.%s needs omitempty in its tag json, because older members do not know the field", x.Name(), f.Name)
				}
			}
			line := strings.TrimSpace(fmt.Sprintf("%s.%s %s %s", x.Name(), f.Name, f.Type, f.Tag.Get("json")))
			if _, seen := fields[line]; !seen {
				fields[line] = since
				list(t, fields, f.Type)
			}
		}
	}
}

// names returns the names of the values of a type.
func names(x reflect.Type) string {
	var out []string
	for v := reflect.New(x).Elem(); ; v.SetUint(v.Uint() + 1) {
		name := fmt.Sprint(v.Interface())
		if strings.HasPrefix(name, "unknown(") {
			return strings.Join(out, " ")
		}
		out = append(out, name)
	}
}
