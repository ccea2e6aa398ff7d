package api

import (
	"cmp"
	"flag"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/test/testenv"
)

var update = flag.Bool("update", false, "write docs/reference/routes.md, and add to the promised routes")

// The page has each declared route, in the groups of the OpenAPI document.
func TestReferenceOfRoutes(t *testing.T) {
	var page testenv.Reference
	page.Paragraph("## Common parameters")
	page.Table("parameter", "type", "meaning")
	common := slices.Concat([]parameter{timeoutParameter, currentParameter, seenParameter}, blockingParameters, idHeaders)
	for _, p := range common {
		page.Row("`"+p.name+"`", p.kind, p.about)
	}

	var group tag
	for _, r := range slices.SortedFunc(slices.Values(routes), compareRoutes) {
		if r.summary == "" || r.tag.Name == "" {
			t.Errorf("%s needs a summary and a tag", r.pattern)
		}
		if r.tag != group {
			group = r.tag
			page.Paragraph("## %s\n\n%s", group.Name, group.Description)
			page.Table("route", "right", "what it does", "parameters")
		}
		var own, shared []string
		for _, p := range slices.Concat(r.query, r.headers) {
			switch {
			case p.about == "":
				t.Errorf("%s: the parameter %s has no description", r.pattern, p.name)
			case slices.Contains(common, p):
				shared = append(shared, "`"+p.name+"`")
			case p.required:
				own = append(own, fmt.Sprintf("`%s` (%s, required): %s", p.name, p.kind, p.about))
			default:
				own = append(own, fmt.Sprintf("`%s` (%s): %s", p.name, p.kind, p.about))
			}
		}
		if shared != nil {
			own = append(own, strings.Join(shared, ", "))
		}
		addRow := func(pattern, summary string) {
			page.Row("`"+strings.ReplaceAll(pattern, "...", "")+"`", rightOfRoute(r),
				strings.TrimSuffix(summary, ".")+".", strings.Join(own, "<br>"))
		}
		if r.actions == nil {
			addRow(r.pattern, r.summary)
		}
		for _, action := range r.actions {
			addRow(r.pattern+":"+action, fmt.Sprintf(r.summary, action))
		}
	}
	page.Check(t, "../../docs/reference/routes.md", *update)
}

// compareRoutes orders routes by group, path and method.
func compareRoutes(a, b route) int {
	methodA, pathA, _ := strings.Cut(a.pattern, " ")
	methodB, pathB, _ := strings.Cut(b.pattern, " ")
	return cmp.Or(cmp.Compare(a.tag.Name, b.tag.Name), cmp.Compare(pathA, pathB), cmp.Compare(methodA, methodB))
}

// rightOfRoute returns the right that r needs, and the permission that suffices in its place.
func rightOfRoute(r route) string {
	var request http.Request
	request.SetPathValue("method", "METHOD")
	request.SetPathValue("index", "INDEX")
	if method, ok := r.calledMethod(&request); ok {
		return fmt.Sprintf("%s, or `%s`", r.right, Permission{"TYPE", method})
	}
	return r.right.String()
}
