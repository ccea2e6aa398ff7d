package config

import (
	_ "embed"
	"fmt"
	"reflect"
	"strings"
)

// keyDocs documents the configuration. Each line has the name of a block or a key (block.key), a
// space, and the comment that Example writes for it.
//
//go:embed keys.txt
var keyDocs string

// docOf returns the documentation of a block or key, or "" if it has none.
func docOf(path string) string {
	_, rest, _ := strings.Cut("\n"+keyDocs, "\n"+path+" ")
	doc, _, _ := strings.Cut(rest, "\n")
	return doc
}

// Example formats f as HCL, with every key, its value and its documentation. The file
// config.hcl.example is the output for Default().
func Example(f *File) string {
	var b strings.Builder
	b.WriteString("# Every key with its default. All keys are optional.\n" +
		"# Values can come from environment variables: node_id = env(\"HOSTNAME\"), or advertise = \"${env(\"HOSTNAME\")}.example.com\"\n")
	writeBody(&b, reflect.ValueOf(f).Elem(), "", "")
	return b.String()
}

func writeBody(b *strings.Builder, v reflect.Value, prefix, indent string) {
	width := 0
	for _, f := range reflect.VisibleFields(v.Type()) {
		if name, block := key(f); !block {
			width = max(width, len(name))
		}
	}
	for _, f := range reflect.VisibleFields(v.Type()) {
		name, block := key(f)
		doc := docOf(prefix + name)
		if block {
			b.WriteString("\n")
			if doc != "" {
				fmt.Fprintf(b, "%s# %s\n", indent, doc)
			}
			fmt.Fprintf(b, "%s%s {\n", indent, name)
			writeBody(b, v.FieldByIndex(f.Index).Elem(), prefix+name+".", indent+"  ")
			fmt.Fprintf(b, "%s}\n", indent)
			continue
		}
		if doc != "" {
			doc = " # " + doc
		}
		fmt.Fprintf(b, "%s%-*s = %s%s\n", indent, width, name, literal(v.FieldByIndex(f.Index)), doc)
	}
}

// Changed returns the keys whose values differ between a and b, in the form block.key.
func Changed(a, b *File) []string {
	return changed(reflect.ValueOf(a).Elem(), reflect.ValueOf(b).Elem(), "")
}

func changed(a, b reflect.Value, prefix string) (out []string) {
	for _, f := range reflect.VisibleFields(a.Type()) {
		name, block := key(f)
		x, y := a.FieldByIndex(f.Index), b.FieldByIndex(f.Index)
		switch {
		case block:
			out = append(out, changed(x.Elem(), y.Elem(), prefix+name+".")...)
		case literal(x) != literal(y):
			out = append(out, prefix+name)
		}
	}
	return out
}

func key(f reflect.StructField) (name string, block bool) {
	name, kind, _ := strings.Cut(f.Tag.Get("hcl"), ",")
	return name, kind == "block"
}

func literal(v reflect.Value) string {
	switch v.Kind() {
	case reflect.String:
		return fmt.Sprintf("%q", v.String())
	case reflect.Slice:
		parts := make([]string, v.Len())
		for i := range parts {
			parts[i] = literal(v.Index(i))
		}
		return "[" + strings.Join(parts, ", ") + "]"
	}
	return fmt.Sprint(v.Interface())
}
