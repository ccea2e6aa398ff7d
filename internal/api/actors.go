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

	"chainmail"
	"chainmail/actor"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/kinds"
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
	out             func(a chainmail.Answer) (any, error)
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

func stamped(a chainmail.Answer) (any, error) { return Value{Stamp: a.Stamp}, nil }

func sum(a chainmail.Answer) (any, error) {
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
		kinds.Get: {true, reflect.TypeFor[actor.None](), reflect.TypeFor[stampedValue](), none, func(a chainmail.Answer) (any, error) {
			stamp, b, err := kinds.ParseValue(a.Body)
			v := MakeValue(b)
			v.Stamp = stamp
			return v, err
		}},
		kinds.Put: {false, reflect.TypeFor[Content](), reflect.TypeFor[justStamp](), put, stamped},
		kinds.CAS: {false, reflect.TypeFor[expectedValue](), reflect.TypeFor[justStamp](), cas, stamped},
		kinds.Delete: {false, reflect.TypeFor[actor.None](), reflect.TypeFor[Deleted](), none, func(a chainmail.Answer) (any, error) {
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

// Signatures returns the methods of kv, counter and the given types, by type and sorted by name.
func Signatures(types []actor.Registered) map[string][]actor.Signature {
	out := map[string][]actor.Signature{}
	for typ, all := range methods {
		for _, name := range slices.Sorted(maps.Keys(all)) {
			m := all[name]
			out[typ] = append(out[typ], actor.Signature{Name: name, Reads: m.reads, Message: m.message, Answer: m.answer})
		}
	}
	for _, t := range types {
		out[actor.NameOf(t)] = actor.Signatures(t)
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
	typ, name := r.PathValue("type"), r.PathValue("method")
	if t := s.types[typ]; t != nil && actor.Streams(t, name) {
		return s.stream(w, r)
	}
	if err := s.known(typ, name); err != nil {
		return err
	}
	if r.Method != http.MethodPost && !s.reads(typ, name) { // HEAD uses the route of GET, which needs only the right to read
		return problem("bad-request", "%s of %s changes the key: use POST", name, typ)
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	if m, ok := methods[typ][name]; ok {
		return s.askPlain(ctx, w, r, m)
	}
	id, err := requestIDOf(r)
	if err != nil {
		return err
	}
	var raw json.RawMessage
	if err := body(r, &raw); err != nil {
		return err
	}
	out, err := actor.AskJSON(ctx, s.node, s.types[typ], actor.Call{Key: r.PathValue("key"), Method: name, Body: raw, IdempotencyKey: id.text, First: id.first, Generated: id.generatedKey})
	var bad *actor.Error
	switch {
	case errors.As(err, &bad) && bad.Code == actor.CodeUnknown: // a retry would get the same answer
		p := problem("unknown-outcome", "%v", err)
		p.Expired = true
		return p
	case bad != nil: // the call is invalid
		return problem("bad-request", "%v", err)
	case err != nil:
		return err
	}
	return reply(w, http.StatusOK, json.RawMessage(out))
}

// reads reports whether this binary has the method and the method is read-only. Streaming methods
// count as read-only.
func (s *Server) reads(typ, name string) bool {
	t := s.types[typ]
	if t == nil {
		return methods[typ][name].reads
	}
	reads, _ := actor.Reads(t, name)
	return reads || actor.Streams(t, name)
}

// known returns an error if the type or the method is unknown.
func (s *Server) known(typ, name string) error {
	if t := s.types[typ]; t != nil {
		if _, ok := actor.Reads(t, name); !ok {
			return s.missing(typ, name, problem("rejected", "type %s has no method %q; its methods are %s", typ, name, strings.Join(actor.Methods(t), ", ")))
		}
		return nil
	}
	if methods[typ] == nil {
		return s.missing(typ, name, s.unknownType(typ))
	}
	if _, ok := methods[typ][name]; !ok {
		return problem("rejected", "type %s has no method %q", typ, name)
	}
	return nil
}

// missing returns the error for a method that this member's binary does not have. Normally that is
// the argument unknown. But if other members have the method, the call is valid and this member
// has not been upgraded yet, so missing returns a retryable "unavailable" problem.
func (s *Server) missing(typ, name string, unknown error) error {
	t, ids := s.types[typ], s.node.Coordinator().Placement().Knowing(typ, name)
	if len(ids) == 0 || t != nil && slices.Contains(actor.AllMethods(t), name) { // the method exists, but takes a stream
		return unknown
	}
	missing := membership.Missing{Member: s.node.ID(), Type: typ, Method: name, Others: ids}
	return problem("unavailable", "%s: ask there, or start %s with the same program", missing, s.node.ID())
}

func (s *Server) unknownType(typ string) error {
	return problem("rejected", "type %q is unknown on member %s; it knows %s", typ, s.node.ID(), strings.Join(s.typeNames(), ", "))
}

func (s *Server) typeNames() []string {
	return slices.Sorted(func(yield func(string) bool) {
		for n := range methods {
			if !yield(n) {
				return
			}
		}
		for n := range s.types {
			if !yield(n) {
				return
			}
		}
	})
}

// The headers for idempotent requests. idHeader is the idempotency key: a request with a key takes
// effect at most once. ageHeader is the time since the first attempt, 0s for a new request. The
// actor uses it to tell whether the request's entry may have expired from its dedup table. Clients
// that generate a fresh key for each message set generatedKeyHeader to true; the dedup table
// retains such a key for only seconds.
const (
	idHeader           = "Idempotency-Key"
	ageHeader          = "Idempotency-Age"
	generatedKeyHeader = "Idempotency-Brief"
)

type requestID struct {
	text         string // "" for none
	first        time.Time
	generatedKey bool
}

// requestIDOf parses and validates the idempotency headers of r.
func requestIDOf(r *http.Request) (id requestID, err error) {
	age, generatedKey := r.Header.Get(ageHeader), r.Header.Get(generatedKeyHeader)
	id.text, id.generatedKey = r.Header.Get(idHeader), generatedKey == "true"
	switch {
	case id.text == "" && age+generatedKey == "":
		return id, nil
	case id.text == "":
		return id, problem("bad-request", "%s and %s need %s; add it, or leave them out", ageHeader, generatedKeyHeader, idHeader)
	case age == "":
		return id, problem("bad-request", "%s needs %s, the time since the request was first sent; send 0s with a new request, and for example 1.5s with a repeat", idHeader, ageHeader)
	case generatedKey != "" && !id.generatedKey:
		return id, problem("bad-request", "%s is %q; send true, or leave it out", generatedKeyHeader, generatedKey)
	}
	d, err := time.ParseDuration(age)
	if err != nil || d < 0 {
		return id, problem("bad-request", "%s is %q; send a duration, for example 1.5s, or 0s with a new request", ageHeader, age)
	}
	if d > 0 || !id.generatedKey {
		id.first = time.Now().Add(-d)
	}
	return id, nil
}

// askPlain calls a method of a built-in type.
func (s *Server) askPlain(ctx context.Context, w http.ResponseWriter, r *http.Request, m method) error {
	id, err := requestIDOf(r)
	if err != nil {
		return err
	}
	in, err := m.in(r)
	if err != nil {
		return err
	}
	ask := s.node.Once
	if m.reads {
		ask = s.node.Read
	}
	a, err := ask(ctx, r.PathValue("type"), r.PathValue("key"), r.PathValue("method"), in, func(c *engine.Call) { c.IdempotencyKey, c.First, c.Generated = id.text, id.first, id.generatedKey })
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
	e, err := s.node.Explain(r.Context(), r.PathValue("type"), r.PathValue("key"))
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
	if _, ok := s.node.Coordinator().Placement().Member(member); member != "" && !ok {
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
	p, err := s.node.List(ctx, member, typ, q.Get("prefix"), q.Get("after"), int(min(max(limit, 1), maxLimit)))
	if err != nil {
		return notListed(err)
	}
	out := Page{Items: []Item{}, More: p.More}
	for _, it := range p.Items {
		x := Item{Name: MakeName(it.Key), Member: it.Member, Stamp: it.Stamp, Value: json.RawMessage("null")}
		if t := s.types[typ]; t != nil && actor.IsOld(t, maps.All(it.Pages)) {
			x.Old = true
		} else if t != nil && actor.IsNewer(t, it.Pages) {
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

func (s *Server) itemValue(typ string, it chainmail.Item) (json.RawMessage, error) {
	if t := s.types[typ]; t != nil {
		return actor.ShowState(t, it.Pages)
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
