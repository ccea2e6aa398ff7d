package api

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"chainmail/actor"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/calls"
	"chainmail/internal/host"
	"chainmail/rpc"
)

// Content is the content of a kv value in JSON. It is text if it is valid UTF-8, and base64
// otherwise.
type Content struct {
	Text   *string `json:"value,omitempty"`
	Base64 *string `json:"value_base64,omitempty"`
}

// Value is a kv value in JSON.
type Value struct {
	Content
	Stamp  string  `json:"stamp,omitempty"`
	Expect *string `json:"expect,omitempty"` // for a compare-and-swap: the expected stamp; "": no value
}

// MakeValue returns the JSON form of a value.
func MakeValue(b []byte) Value {
	if utf8.Valid(b) {
		s := string(b)
		return Value{Content: Content{Text: &s}}
	}
	s := base64.StdEncoding.EncodeToString(b)
	return Value{Content: Content{Base64: &s}}
}

// MakeMessage is like MakeValue, for request bodies. It always encodes large values in base64,
// because JSON escaping can expand a byte of text to 6 bytes and exceed the body size limit.
func MakeMessage(b []byte) Value {
	if len(b) <= maxBody/8 {
		return MakeValue(b)
	}
	s := base64.StdEncoding.EncodeToString(b)
	return Value{Content: Content{Base64: &s}}
}

// Bytes returns the decoded value. It fails unless exactly one of Text and Base64 is set.
func (v Content) Bytes() ([]byte, error) {
	switch {
	case v.Text != nil && v.Base64 == nil:
		return []byte(*v.Text), nil
	case v.Base64 != nil && v.Text == nil:
		return base64.StdEncoding.DecodeString(*v.Base64)
	}
	return nil, errors.New("either value or value_base64 is needed")
}

// Deleted is the answer to a kv delete.
type Deleted struct {
	Deleted bool `json:"deleted"` // there was a value
}

// Delta is the body of a counter's add.
type Delta struct {
	Delta int64 `json:"delta"`
}

// Sum is the answer to a counter's add and get.
type Sum struct {
	Sum int64 `json:"sum"`
}

// method describes a method of a built-in type. in converts the JSON request body to the handler's
// binary message, and out converts the handler's answer to a value for JSON. Read-only methods can
// be called with GET.
type method struct {
	reads           bool
	message, answer reflect.Type // JSON shapes for schemas, with only the fields that the method uses
	in              func(r *http.Request) ([]byte, error)
	out             func(a rpc.Result) (any, error)
}

// These types describe the kv messages and answers that use only some fields of Value.
type (
	justStamp struct {
		Stamp string `json:"stamp"`
	}
	stampedValue struct {
		Content
		justStamp
	}
	expectedValue struct {
		Content
		Expect string `json:"expect"`
	}
)

func none(r *http.Request) ([]byte, error) { return nil, body(r, &struct{}{}) }

func stamped(a rpc.Result) (any, error) { return Value{Stamp: a.Stamp}, nil }

func sum(a rpc.Result) (any, error) {
	n, err := kinds.ParseInt(a.Body)
	return Sum{n}, err
}

func put(r *http.Request) ([]byte, error) {
	var v Value
	if err := bodyLike(r, &v, reflect.TypeFor[Content]()); err != nil {
		return nil, err
	}
	b, err := v.Bytes()
	if err != nil {
		return nil, problem("bad-request", "%v", err)
	}
	if v.Expect != nil {
		return nil, problem("bad-request", "put does not take an expected stamp; use cas")
	}
	return b, nil
}

func cas(r *http.Request) ([]byte, error) {
	var v Value
	if err := bodyLike(r, &v, reflect.TypeFor[expectedValue]()); err != nil {
		return nil, err
	}
	b, err := v.Bytes()
	if err != nil || v.Expect == nil {
		return nil, problem("bad-request", "cas needs expect (a stamp, or \"\" for no value) and value or value_base64")
	}
	return kinds.AppendCAS(nil, *v.Expect, b), nil
}

// methods are the methods of the built-in types.
var methods = map[string]map[string]method{
	kinds.KV: {
		kinds.Get: {true, reflect.TypeFor[actor.None](), reflect.TypeFor[stampedValue](), none, func(a rpc.Result) (any, error) {
			stamp, b, err := kinds.ParseValue(a.Body)
			v := MakeValue(b)
			v.Stamp = stamp
			return v, err
		}},
		kinds.Put: {false, reflect.TypeFor[Content](), reflect.TypeFor[justStamp](), put, stamped},
		kinds.CAS: {false, reflect.TypeFor[expectedValue](), reflect.TypeFor[justStamp](), cas, stamped},
		kinds.Delete: {false, reflect.TypeFor[actor.None](), reflect.TypeFor[Deleted](), none, func(a rpc.Result) (any, error) {
			return Deleted{len(a.Body) == 1 && a.Body[0] == 1}, nil
		}},
	},
	kinds.Counter: {
		kinds.Get: {true, reflect.TypeFor[actor.None](), reflect.TypeFor[Sum](), none, sum},
		kinds.Add: {false, reflect.TypeFor[Delta](), reflect.TypeFor[Sum](), func(r *http.Request) ([]byte, error) {
			d := Delta{Delta: 1}
			err := body(r, &d)
			return kinds.AppendInt(nil, d.Delta), err
		}, sum},
	},
}

// Signatures returns the methods of kv, counter and the given types, by type and sorted by name. Those of
// kv and counter have no handlers.
func Signatures(types []*host.Type) map[string][]*host.Method {
	out := map[string][]*host.Method{}
	for typ, all := range methods {
		for _, name := range slices.Sorted(maps.Keys(all)) {
			m := all[name]
			out[typ] = append(out[typ], &host.Method{Name: name, ReadOnly: m.reads, Message: m.message, Answer: m.answer})
		}
	}
	for _, t := range types {
		out[t.Name] = t.Methods()
	}
	return out
}

// CheckBuiltIn returns an error if message is not a valid JSON message for the named method of kv
// or counter. The method must exist.
func CheckBuiltIn(typ, name string, message []byte) error {
	_, err := methods[typ][name].in(&http.Request{Body: io.NopCloser(bytes.NewReader(message))})
	return err
}

func (s *Server) ask(w http.ResponseWriter, r *http.Request) error {
	typ, key, name := r.PathValue("type"), r.PathValue("key"), r.PathValue("method")
	m, err := s.method(typ, name)
	switch {
	case err != nil:
		return err
	case m != nil && m.Open != nil:
		return s.stream(w, r, m)
	case r.Method != http.MethodPost && !s.reads(typ, name): // HEAD uses the route of GET, which needs only the right to read
		return problem("bad-request", "%s of %s changes the key: use POST", name, typ)
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	if m == nil {
		return s.askBuiltin(ctx, w, r, methods[typ][name])
	}
	c := m.Call(key, nil)
	if err := readIdempotencyKey(r, &c); err != nil {
		return err
	}
	if err := body(r, (*json.RawMessage)(&c.Body)); err != nil {
		return err
	}
	out, err := m.AskJSON(ctx, calls.Of(s.node), c)
	if err != nil {
		return err
	}
	return reply(w, http.StatusOK, json.RawMessage(out))
}

// reads reports whether this binary has the method and the method is read-only. Methods that answer with
// a stream count as read-only.
func (s *Server) reads(typ, name string) bool {
	if t := s.types[typ]; t != nil {
		return t.Method(name) != nil && t.Method(name).ReadOnly
	}
	return methods[typ][name].reads
}

// method returns a method that can be called over HTTP. For a method of kv or counter, it returns nil
// without an error.
func (s *Server) method(typ, name string) (*host.Method, error) {
	if t := s.types[typ]; t != nil {
		if m := t.Method(name); m != nil && m.Collect == nil {
			return m, nil
		}
		return nil, s.missing(typ, name, problem("rejected", "%v", t.NoMethod(name)))
	}
	if methods[typ] == nil {
		return nil, s.missing(typ, name, s.unknownType(typ))
	}
	if _, ok := methods[typ][name]; !ok {
		return nil, problem("rejected", "type %s has no method %q", typ, name)
	}
	return nil, nil
}

// missing returns the error for a method that this member's binary does not have. Normally that is
// the argument unknown. But if other members have the method, the call is valid and this member
// has not been upgraded yet, so missing returns a retryable "unavailable" problem.
func (s *Server) missing(typ, name string, unknown error) error {
	t, ids := s.types[typ], s.coord.Placement().Knowing(typ, name)
	if len(ids) == 0 || t != nil && t.Method(name) != nil { // the method exists, but takes a stream
		return unknown
	}
	missing := membership.Missing{Member: s.node.ID(), Type: typ, Method: name, Others: ids}
	return problem("unavailable", "%s: ask there, or start %s with the same program", missing, s.node.ID())
}

func (s *Server) unknownType(typ string) error {
	return problem("rejected", "type %q is unknown on member %s; it knows %s", typ, s.node.ID(), strings.Join(s.typeNames(), ", "))
}

func (s *Server) typeNames() []string {
	return slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(methods)), maps.Keys(s.types))))
}

// The headers for idempotent requests. idHeader is the idempotency key: a request with a key takes
// effect at most once. ageHeader is the time since the first attempt, 0s for a new request. The
// actor uses it to tell whether the request's entry may have expired from its dedup table. Clients
// that generate a fresh key for each message set generatedKeyHeader to true; the dedup table
// retains such a key for only seconds.
const (
	idHeader           = "Idempotency-Key"
	ageHeader          = "Idempotency-Age"
	generatedKeyHeader = "Idempotency-Generated"
)

// readIdempotencyKey validates the idempotency headers of r, and copies them to c.
func readIdempotencyKey(r *http.Request, c *calls.Call) error {
	age, generated := r.Header.Get(ageHeader), r.Header.Get(generatedKeyHeader)
	c.IdempotencyKey, c.Generated = r.Header.Get(idHeader), generated == "true"
	switch {
	case c.IdempotencyKey == "" && age+generated == "":
		return nil
	case c.IdempotencyKey == "":
		return problem("bad-request", "%s and %s need %s; add it, or leave them out", ageHeader, generatedKeyHeader, idHeader)
	case age == "":
		return problem("bad-request", "%s needs %s, the time since the request was first sent; "+
			"send 0s with a new request, and for example 1.5s with a repeat", idHeader, ageHeader)
	case generated != "" && !c.Generated:
		return problem("bad-request", "%s is %q; send true, or leave it out", generatedKeyHeader, generated)
	}
	d, err := time.ParseDuration(age)
	if err != nil || d < 0 {
		return problem("bad-request", "%s is %q; send a duration, for example 1.5s, or 0s with a new request", ageHeader, age)
	}
	if d > 0 || !c.Generated {
		c.First = time.Now().Add(-d)
	}
	return nil
}

// askBuiltin calls a method of kv or counter.
func (s *Server) askBuiltin(ctx context.Context, w http.ResponseWriter, r *http.Request, m method) (err error) {
	q := core.Request{Key: core.Key{Type: r.PathValue("type"), Name: r.PathValue("key")}, Method: r.PathValue("method")}
	c := calls.Call{Request: q, ReadOnly: m.reads, Idempotent: !m.reads}
	if err = readIdempotencyKey(r, &c); err != nil {
		return err
	}
	if c.Body, err = m.in(r); err != nil {
		return err
	}
	a, err := calls.Public(calls.Of(s.node).Do(ctx, c))
	if err != nil {
		return err
	}
	out, err := m.out(a)
	if err != nil {
		return err
	}
	return reply(w, http.StatusOK, out)
}

func (s *Server) explain(w http.ResponseWriter, r *http.Request) error {
	if typ := r.PathValue("type"); methods[typ] == nil && s.types[typ] == nil {
		return s.unknownType(typ)
	}
	e, err := s.node.Admin().Explain(r.Context(), r.PathValue("type"), r.PathValue("key"))
	if err != nil {
		return err
	}
	return reply(w, http.StatusOK, e)
}

// Name is the name of a key in JSON.
type Name struct {
	Key string `json:"key"`
	Raw []byte `json:"key_base64,omitempty"` // set only if the key is not valid UTF-8; Key then has U+FFFD for the invalid bytes
}

// MakeName returns the JSON form of a key.
func MakeName(key string) Name {
	if utf8.ValidString(key) {
		return Name{Key: key}
	}
	return Name{strings.ToValidUTF8(key, string(utf8.RuneError)), []byte(key)}
}

// String returns the key itself.
func (n Name) String() string {
	if n.Raw != nil {
		return string(n.Raw)
	}
	return n.Key
}

// Item is one key in a listing. The format of Value depends on the actor type.
type Item struct {
	Name
	Member string          `json:"member"` // the owner of the key
	Stamp  string          `json:"stamp"`
	Value  json.RawMessage `json:"value"`
	Old    bool            `json:"old,omitempty"`   // the state has an earlier schema version, so Value is null; see actor.Options.Migrate
	Newer  bool            `json:"newer,omitempty"` // the state has a newer schema version than the queried member knows, so Value is null
}

// Page is one page of a listing of a type's keys, in key order.
type Page struct {
	Items []Item `json:"items"`
	More  bool   `json:"more"` // there are more keys; use after=LAST KEY to get them
}

const defaultLimit, maxLimit = 100, 1000

// list serves one page of the keys of ?type= that start with ?prefix= and sort after ?after=. The
// page has no gaps: it never skips a key.
func (s *Server) list(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	limit, err := number(r, "limit", defaultLimit)
	if err != nil {
		return err
	}
	member := q.Get("member")
	if _, ok := s.coord.Placement().Member(member); member != "" && !ok {
		return problem("unknown-member", "no member %s", member)
	}
	typ := q.Get("type")
	if methods[typ] == nil && s.types[typ] == nil {
		return problem("bad-request", "list needs a type: %s, not %q", strings.Join(s.typeNames(), ", "), typ)
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	p, err := s.node.List(ctx, admin.ListQuery{Type: typ, Member: member, Prefix: q.Get("prefix"), After: q.Get("after"),
		Limit: int(min(max(limit, 1), maxLimit))})
	if err != nil {
		return notListed(err)
	}
	out := Page{Items: []Item{}, More: p.More}
	for _, it := range p.Items {
		x := Item{Name: MakeName(it.Key), Member: it.Member, Stamp: it.Stamp, Value: json.RawMessage("null")}
		if t := s.types[typ]; t != nil && t.IsOld(maps.All(it.Pages)) {
			x.Old = true
		} else if t != nil && t.IsNewer(it.Pages) {
			x.Newer = true
		} else if x.Value, err = s.itemValue(typ, it); err != nil {
			return err
		}
		out.Items = append(out.Items, x)
	}
	return reply(w, http.StatusOK, out)
}

// notListed converts the error of a failed listing to a problem. It replaces the hint of
// "unavailable", because the cause is unavailable members and not one particular key.
func notListed(err error) error {
	p := problemOf(err)
	if p.Code == "unavailable" {
		p.Hint = "cluster members"
	}
	return p
}

func (s *Server) itemValue(typ string, it admin.Item) (json.RawMessage, error) {
	if t := s.types[typ]; t != nil {
		return t.ShowState(it.Pages)
	}
	for name, data := range it.Pages {
		if strings.HasPrefix(name, "@") { // internal to the engine
			continue
		}
		if typ == kinds.Counter {
			n, err := kinds.ParseInt(data)
			if err != nil {
				return nil, err
			}
			return json.Marshal(Sum{n})
		}
		return json.Marshal(MakeValue(data))
	}
	return json.RawMessage("null"), nil
}
