package api

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/actors/host"
	"chainmail/internal/test/testenv"
)

// grants are all kinds of permissions, each with its right for routes that call no actor, and the
// methods that it lets its owner call with POST.
var grants = []struct {
	line  string
	right Right
	calls string
}{
	{"read", Read, ""},
	{"metrics", Metrics, ""},
	{"operate", Operate, "kv.get kv.put kv.cas kv.delete counter.get counter.add queue.push"},
	{"ask kv.get", Open, "kv.get"},
	{"ask kv.put", Open, "kv.put"},
	{"ask kv.*", Open, "kv.get kv.put kv.cas kv.delete"},
	{"ask *.get", Open, "kv.get counter.get"},
	{"ask *.*", Open, "kv.get kv.put kv.cas kv.delete counter.get counter.add queue.push"},
	{"ask k.*", Open, ""},
	{"ask kv.watch", Open, ""},
	{"ask kv.ge", Open, ""},
	{"read, ask counter.add", Read, "counter.add"},
	{"ask kv.put, ask queue.push", Open, "kv.put queue.push"},
}

// lines returns the lines of grants, and who has them: a token that is the line, and a certificate
// whose id is its number.
func lines(t *testing.T) (all Grants, holders [][]string) {
	for i, g := range grants {
		id := fmt.Sprint("client/", i)
		holders = append(holders, []string{g.line, "chainmail://prod/" + id})
		for line := range strings.SplitSeq(g.line, ", ") {
			to := Grant{Right: map[string]Right{"metrics": Metrics, "read": Read, "operate": Operate}[line]}
			if to.Right == Open {
				p, err := ParsePermission(strings.TrimPrefix(line, "ask "))
				if err != nil || p.String() != line {
					t.Fatalf("%s is parsed as %s, %v", line, p, err)
				}
				to.Permission = p
			}
			token, certificate := to, to
			token.Token, certificate.Certificate = HashToken(g.line), id
			all = append(all, token, certificate)
		}
	}
	return all, holders
}

// Every route is tried with every permission, of a token and of a certificate.
func TestPermissions(t *testing.T) {
	testenv.SkipIfShort(t)
	all, holders := lines(t)
	g := newGate(t, Options{Grants: all, Cluster: "prod"})
	for i, x := range grants {
		for _, caller := range holders[i] {
			for _, r := range routes {
				method, isCall := r.calledMethod(&http.Request{})
				if strings.Contains(r.pattern, actorsPath) {
					continue // tried below
				}
				allows := func(line string) bool { return line == "ask kv."+method || line == "ask kv.*" || line == "ask *.*" }
				may := x.right >= r.right || isCall && slices.ContainsFunc(strings.Split(x.line, ", "), allows)
				verb, path, _ := strings.Cut(r.pattern, " ")
				path = strings.NewReplacer("{type}", "kv", "{key...}", "k", "{id}", "c-1").Replace(path)
				path = ending(path)
				status := g.send(verb, path, caller, "")
				if refused := status == http.StatusForbidden; refused == may || status == http.StatusUnauthorized {
					t.Errorf("%s of %s with %q is answered %d", r.pattern, caller, x.line, status)
				}
			}
			for _, verb := range verbs {
				g.routes(verb, caller, x.right)
				for _, c := range actorCalls {
					may := slices.Contains(strings.Fields(x.calls), strings.Replace(c.path, "/k/", ".", 1))
					g.try(verb, c.path, c.body, caller, c.changes, may, x.right)
				}
			}
		}
	}
}

// try calls a method. may tells whether the caller has a permission for it.
func (g *gate) try(verb, path, body, caller string, changes, may bool, right Right) {
	g.t.Helper()
	stamp, err := g.node.KV().Put(g.t.Context(), "k", []byte("value"))
	if err != nil {
		g.t.Fatal(err)
	}
	before := g.state()
	status := g.send(verb, "/v1/actors/"+path, caller, strings.Replace(body, "STAMP", stamp, 1))
	if g.state() != before && !(changes && may && verb == http.MethodPost) {
		g.t.Errorf("%s %s with %q changes the key", verb, path, caller)
	}
	switch verb {
	case http.MethodGet, http.MethodHead:
		may = may || right >= Read
	case http.MethodPost:
		may = may || right >= Read && !changes
		if may && status != http.StatusOK {
			g.t.Errorf("%s %s with %q is answered %d", verb, path, caller, status)
		}
	default:
		return // no route
	}
	if (status == http.StatusForbidden) == may || status == http.StatusUnauthorized {
		g.t.Errorf("%s %s with %q is answered %d", verb, path, caller, status)
	}
}

func TestParsePermission(t *testing.T) {
	if p, err := ParsePermission("shop.cart.add"); err != nil || p != (Permission{"shop.cart", "add"}) {
		t.Errorf("a type with a dot: %+v, %v", p, err)
	}
	for _, text := range []string{"", "*", "bank", "bank.", ".get", ".", "ba*.get", "bank.g*", "bank.@next", "bank/k.get"} {
		if p, err := ParsePermission(text); err == nil {
			t.Errorf("%q is taken for %+v", text, p)
		}
	}
}

func TestTypesWithDots(t *testing.T) {
	for _, x := range []struct {
		permission, typ string
		may             bool
	}{
		{"bank.*", "bank", true}, {"bank.*", "bank.account", true}, {"bank.*", "bank.account.old", true},
		{"bank.*", "banker", false}, {"bank.*", "my.bank", false}, {"bank.account.*", "bank", false},
		{"bank.account.*", "bank.vault", false}, {"bank.get", "bank.account", false},
	} {
		if p, err := ParsePermission(x.permission); err != nil || p.allows(x.typ, "get") != x.may {
			t.Errorf("%+v does not hold: %v", x, err)
		}
	}
}

// The right to read depends on what a method does, not on the verb of the request.
func TestReadersCallWhatOnlyReads(t *testing.T) {
	g := &gate{t: t, s: NewServer(ownTypes(t), Options{Grants: Grants{{Token: HashToken(readToken), Right: Read}}})}
	for typ, all := range Signatures(g.s.actors.types.customTypes()) {
		for _, m := range append(all, &host.Method{Name: "unknown"}) {
			status := g.send(http.MethodPost, AskActor.At(typ, "k", m.Name).Path()+"?timeout=100ms", readToken, "")
			if (status != http.StatusForbidden) != m.ReadOnly {
				t.Errorf("%s.%s only reads: %t; a reader's POST is answered %d", typ, m.Name, m.ReadOnly, status)
			}
		}
	}
}

// A feed ends when its caller loses the right to it. Requests of other callers go on.
func TestFeedsEndWithTheRight(t *testing.T) {
	g := newGate(t, Options{Grants: Grants{{Token: HashToken(readToken), Right: Read}, {Token: HashToken(operateToken), Right: Operate}}})
	web := httptest.NewServer(g.s)
	t.Cleanup(web.Close)
	request := func(token string) *http.Request {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, web.URL+"/v1/events", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer "+token)
		return r
	}
	feed, err := http.DefaultClient.Do(request(readToken))
	if err != nil || feed.StatusCode != http.StatusOK {
		t.Fatalf("%v, %v", feed, err)
	}
	defer feed.Body.Close()
	watching := request(readToken)
	watching.URL.Path = watchKey.At("kv", "k").Path()
	watch, err := http.DefaultClient.Do(watching)
	if err != nil {
		t.Fatal(err)
	}
	defer watch.Body.Close()
	other, done := g.s.auth.withReauthorization(request(operateToken), route{right: Read})
	defer done()
	g.s.SetGrants(Grants{{Token: HashToken(operateToken), Right: Operate}})
	if _, err := io.Copy(io.Discard, feed.Body); err != nil { // waits for the end
		t.Error(err)
	}
	if text, err := io.ReadAll(watch.Body); err != nil || !strings.Contains(string(text), "the token is not valid") {
		t.Errorf("got %q, %v, want a last event that says why the watch ends", text, err)
	}
	if err := other.Context().Err(); err != nil {
		t.Errorf("a request has ended whose caller kept the right: %v", err)
	}
}
