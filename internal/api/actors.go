package api

import (
	"context"
	"encoding/json"
	"net/http"
	"reflect"
	"strings"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/schema"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/scan"
	"chainmail/internal/transfer"
)

// actorHandlers serves the routes that call, watch, list, save and restore actors.
type actorHandlers struct {
	node  *chainmail.Node
	types *catalog
	auth  *authorizer
	long  *longRequests

	logEvents logEvents
	marks     restore.MarkCache
}

// ask serves an HTTP request that calls a method of an actor, and replies with the answer.
func (h *actorHandlers) ask(w http.ResponseWriter, r *http.Request) error {
	typ, key, name := r.PathValue("type"), r.PathValue("key"), r.PathValue("method")
	sender, err := h.senderFor(r, typ, name)
	if err != nil { // first, because other errors would describe the method's message
		return err
	}
	m, err := h.types.method(typ, name)
	switch {
	case err != nil:
		return err
	case r.Method != http.MethodPost && !h.types.reads(typ, name): // GET and HEAD need only the right Read
		return problem("bad-request", "%s of %s changes the key: use POST", name, typ)
	}
	metered := newMeter(h.long.budget, w)
	defer metered.reset()
	sender = meteredSender{sender, metered}
	return respond(h.long.budget, metered, r, http.StatusOK, func(ctx context.Context) (any, error) {
		if m == nil {
			// The built-in types kv and counter have their own conversions from and to JSON.
			return askBuiltin(ctx, sender, r, methods[typ][name])
		}
		c := m.Call(key, nil)
		if err := readCallOptions(r, &c); err != nil {
			return nil, err
		}
		var message schema.Unchecked
		if err := readBody(r, &message); err != nil {
			return nil, err
		}
		c.Body = message.RawMessage
		// A cron job calls another method later, so the caller needs the permission for that too.
		if err := h.authorizeJob(r, m, c.Request); err != nil {
			return nil, err
		}
		out, err := m.AskJSON(ctx, sender, c)
		if mayAnswerLater(m) && string(out) == "null" {
			// The long poll has timed out. Status 202 tells the caller to ask again.
			return noAnswerYet(nil), err
		}
		return json.RawMessage(out), err
	})
}

// senderFor returns the Sender for a call that r asks for. Only an operator's calls count as those of
// the program, and so reach private methods.
func (h *actorHandlers) senderFor(r *http.Request, typ, method string) (calls.Sender, error) {
	if has, _, err := h.auth.rights(r); err == nil && has >= Operate {
		return calls.Of(h.node), nil
	}
	q := protocol.Request{Key: protocol.Key{Type: typ}, Method: method, IsExternal: true}
	if member.Of(h.node).Caller.IsForbidden(&q) {
		return nil, problem("rejected", "%s of type %s: %s", method, typ, calls.PrivateRefusal)
	}
	return calls.External(h.node), nil
}

// mayAnswerLater reports whether m is a long poll whose answer is null if it times out, such as the
// result of a run.
func mayAnswerLater(m *host.Method) bool { return m.IsLongPoll && m.Answer.Kind() == reflect.Pointer }

// noAnswerYet is the answer of a long poll that has timed out. respond sends it as null with the
// status 202, so that nobody takes it for a result.
type noAnswerYet *struct{}

// authorizeJob checks that whoever sets a cron job may call its method. The body of q is JSON.
func (h *actorHandlers) authorizeJob(r *http.Request, m *host.Method, q protocol.Request) (err error) {
	if q.Key.Type != host.CronType {
		return nil
	}
	q.Body, err = m.FromJSON(q.Body)
	if err != nil {
		return err
	}
	if target, isJob := host.JobTarget(&q); isJob {
		return h.auth.authorizeCall(r, target)
	}
	return nil
}

// attemptHeader is not part of the public API. With it, Client retries a call as cheaply as package
// client does. It has a request ID, a blank, and the time since the first attempt, or 0s.
const attemptHeader = "Chainmail-Attempt"

// readCallOptions sets the TTL and the idempotency key of the actor call c from the query and the
// headers of r.
func readCallOptions(r *http.Request, c *calls.Call) (err error) {
	c.TTL, err = uncappedDurationParam(r, "ttl", 0)
	if err != nil {
		return err
	}
	c.IdempotencyKey, err = IdempotencyKey(r)
	if err != nil {
		return err
	}
	attempt := r.Header.Get(attemptHeader)
	if attempt == "" {
		return nil
	}
	id, text, _ := strings.Cut(attempt, " ")
	age, err := time.ParseDuration(text)
	if err != nil || age < 0 {
		return problem("bad-request", "%s is %q; leave it out, and send %s", attemptHeader, attempt, idHeader)
	}
	if c.IdempotencyKey == "" { // an idempotency key takes the place of the request ID
		c.RequestID = id
	}
	if age > 0 {
		// An earlier attempt may have run. The owner needs the age to tell whether its dedup table still
		// covers that attempt. A repeat commits its outcome there, which a read does not need.
		c.IsRepeat = !c.ReadOnly
		c.First = time.Now().Add(-age)
	}
	return nil
}

// askBuiltin calls a method of the built-in actor type kv or counter, and returns its answer ready
// for JSON encoding.
func askBuiltin(ctx context.Context, s calls.Sender, r *http.Request, m method) (_ any, err error) {
	q := protocol.Request{Key: protocol.Key{Type: r.PathValue("type"), Name: r.PathValue("key")}, Method: r.PathValue("method")}
	c := calls.Call{Request: q, ReadOnly: m.reads, Idempotent: !m.reads}
	if err = readCallOptions(r, &c); err != nil {
		return nil, err
	}
	c.Body, err = m.in(r)
	if err != nil {
		return nil, err
	}
	a, err := calls.Public(s.Do(ctx, c))
	if err != nil {
		return nil, err
	}
	return m.out(a)
}

// explain reports the state of a key on each of its replicas.
func (h *actorHandlers) explain(_ context.Context, r *http.Request, _ NoBody) ([]admin.Explanation, error) {
	if typ := r.PathValue("type"); !h.types.has(typ) {
		return nil, h.types.unknownType(typ)
	}
	return h.node.Admin().Explain(r.Context(), r.PathValue("type"), r.PathValue("key"))
}

// Name carries the name of a key in JSON without loss.
type Name = transfer.Name

// MakeName returns the JSON form of a key.
func MakeName(key string) Name { return transfer.MakeName(key) }

// Item is one key in a listing of an actor type, with its owner and its state as JSON. The format
// of Value depends on the actor type.
type Item struct {
	Name
	Member string          `json:"member"` // the owner of the key
	Stamp  string          `json:"stamp"`
	Value  json.RawMessage `json:"value"`
	Old    bool            `json:"old,omitempty"`   // the state has an earlier schema version, so Value is null; see actor.Options.Migrate
	Newer  bool            `json:"newer,omitempty"` // the state has a newer schema version than the queried member knows, so Value is null
	Error  string          `json:"error,omitempty"` // why the state cannot be decoded, so Value is null
}

// Page is one page of a listing of a type's keys, in key order.
type Page struct {
	Items []Item `json:"items"`
	More  bool   `json:"more"` // there are more keys; use after=LAST KEY to get them
}

// list serves one page of the keys of ?type= that start with ?prefix= and sort after ?after=. The
// page has no gaps: it never skips a key.
func (h *actorHandlers) list(ctx context.Context, r *http.Request, _ NoBody) (Page, error) {
	q := r.URL.Query()
	owner := q.Get("member")
	if _, ok := coordinator.Of(h.node).Placement().Member(owner); owner != "" && !ok {
		return Page{}, problem("unknown-member", "no member %s", owner)
	}
	typ := q.Get("type")
	if !h.types.has(typ) && !h.types.isAbandoned(typ) {
		return Page{}, problem("bad-request", "listing needs a type: %s, not %q",
			strings.Join(h.types.typeNames(), ", "), typ)
	}
	query := raw.ListQuery{Type: typ, Member: owner, Prefix: q.Get("prefix"), After: q.Get("after"),
		Limit: limitParam(r)}
	ctx, release := scan.WithPermit(ctx, &h.long.budget.Listings)
	defer release()
	p, err := member.Of(h.node).List(ctx, query)
	if err != nil {
		return Page{}, listHints.apply(err)
	}
	return h.types.page(typ, p, detailParam(r)), nil
}

// listHints replaces the advice in the error of a failed listing. It points to the members,
// because the cause is unavailable members and not one particular key.
var listHints = hints{"unavailable": "cluster members"}
