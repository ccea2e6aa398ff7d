package host

import (
	"context"
	"errors"
	"iter"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
	"chainmail/internal/raw"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// Each value of a unique index has a claim: a key of its own, which names the only key that may have the value.
//
//  1. A key writes the claim before it commits a new value. It stores the claim's token in the value's page.
//  2. To replace the claim of another key, it asks that key whether it has the value. The question waits in the
//     mailbox, so each handler that has written the claim has then committed, or never will. If the answer is no,
//     the claim is replaced, unless a later handler has given it a new token.
//  3. A commit that removes the page sends a durable message, which deletes the claim if it has that token.
//  4. A minute after each write, and after a release with another token, a claim asks its key as in 2. It deletes
//     itself if the answer is no.
//  5. Taking a value follows the commit with which another key gave it up. So it is treated like a delivery step
//     of package messages, and no snapshot has a value twice.
//  6. A stored state may have a value that another key has claimed. It then marks the claim as shared. The holder
//     of such a claim does not speak for all keys, so the index is asked too before a write or step 4 gets its way.

// Member is what a Host needs of its member for unique indexes and erasures.
type Member interface {
	// Scan queries an index. It runs no interceptor, because the query is not the application's.
	Scan(ctx context.Context, q calls.ListQuery) (raw.ListPage, error)
	// CheckIndex returns an error if the entries of an index may not be those of this program.
	CheckIndex(ctx context.Context, typ, index string) error
	// Records yields all records with the outcomes of an actor, in batches.
	Records(ctx context.Context, actor protocol.Key) iter.Seq2[[]raw.SavedKey, error]
}

// claim records which key holds one value of a unique index. It is the state of a key of the type
// TYPE.unique, whose name is that of the index, a slash and the value.
type claim struct {
	Holder string `page:"Holder"`
	Token  string `page:"Token"`
}

const (
	claimMethod   = "@claim"   // body: a key, and the token to replace; answer: the claim
	releaseMethod = "@release" // body: a token
	verifyMethod  = "@verify"  // a reminder
	holdsMethod   = "@holds"   // of the indexed type; body: the name of a claim; answer: 1 byte, 1 for yes

	// sharedSuffix ends the token of a shared claim. As the token to replace, it asks to mark the claim.
	sharedSuffix = "+"

	// verifyDelay is how long a claim lasts whose commit has failed, unless another key wants the value.
	verifyDelay = time.Minute
	// A key waits between minHoldsTimeout and twice that for the answer to holdsMethod. Keys that swap their
	// values wait for each other, and the first to give up lets the other continue.
	minHoldsTimeout = 500 * time.Millisecond
	// indexTimeout is how long a turn waits for an index, for which other messages of its key wait too.
	indexTimeout = 2 * time.Second
)

func newClaimType(of *Type) *Type {
	d := &Type{Name: of.Name + membership.ClaimSuffix, State: reflect.TypeFor[claim](), Replicas: of.Replicas,
		Idle: internalIdle, isDerived: true}
	d.Init()
	var verify *Method
	verifyLater := func(ctx context.Context) error {
		return verify.SetReminder(ctx, "verify", Current(ctx).Now().Add(verifyDelay), 0, &struct{}{})
	}
	verify = d.DefineInternal(verifyMethod, func(ctx context.Context, state any, _ []byte) error {
		t, c := Current(ctx), state.(*claim)
		holds, err := t.i.askHolder(ctx, protocol.Key{Type: of.Name, Name: c.Holder}, t.Key())
		if err != nil || holds {
			return err
		}
		index, value, _ := strings.Cut(t.Key(), "/")
		isEnforced := t.i.h.placement().Constraints.Has(membership.Constraint{Type: of.Name, Index: index})
		if c.isShared() && isEnforced {
			if isTaken, err := t.i.h.isIndexed(ctx, protocol.Key{Type: of.Name}, index, value); isTaken || err != nil {
				return verifyLater(ctx)
			}
		}
		t.Delete()
		return nil
	})
	d.DefineInternal(releaseMethod, func(ctx context.Context, state any, token []byte) error {
		if c := state.(*claim); c.isShared() || c.Token != "" && c.Token != string(token) {
			// The claim is shared or was written again since, so it may be in use. But the commit that
			// followed may have failed, and then no release has the new token.
			return verifyLater(ctx)
		}
		Current(ctx).Delete()
		return nil
	})
	d.DefineInternal(claimMethod, nil).Handle = func(ctx context.Context, state any, body []byte) ([]byte, error) {
		c := state.(*claim)
		want, err := parseClaim(body)
		if err != nil {
			return nil, err
		}
		// Another key may take over only with the current token, which it sends after the holder has
		// denied having the value. Each write sets a new token, so an older denial or release cannot
		// undo it.
		isShared := c.isShared() || want.Token == sharedSuffix
		if c.Holder == "" || c.Holder == want.Holder || c.Token == want.Token {
			*c, err = claim{want.Holder, strconv.FormatUint(rand.Uint64(), 36)}, verifyLater(ctx)
		}
		if isShared && !c.isShared() {
			c.Token += sharedSuffix
		}
		return c.encode(), err
	}
	return d
}

func (c claim) isShared() bool { return strings.HasSuffix(c.Token, sharedSuffix) }

func (c claim) encode() []byte { return binenc.Append(binenc.Append(nil, c.Holder), c.Token) }

func parseClaim(b []byte) (claim, error) {
	r := binenc.NewReader(b)
	c := claim{r.Text(), r.Text()}
	if r.Bad() {
		return claim{}, protocol.Errorf(protocol.AppFailed, "cannot decode %d bytes as the claim of a unique value; "+
			"do the members run the same version?", len(b))
	}
	return c, nil
}

func claimName(index, value string) string { return index + "/" + value }

// claimFields is the type of any claim, for its fields alone.
var claimFields = sync.OnceValue(func() *Type { return newClaimType(&Type{Name: "any"}) })

// ClaimKey returns the key of the claim on a protocol.Term of a type.
func ClaimKey(typ, term string) protocol.Key {
	return protocol.Key{Type: typ + membership.ClaimSuffix, Name: claimName(protocol.ParseTerm(term))}
}

// ClaimPages returns the changes that store a new claim.
func ClaimPages(holder, token string) ([]protocol.Change, error) {
	s, err := claimFields().load(protocol.Pages{})
	if err != nil {
		return nil, err
	}
	*s.ptr.Interface().(*claim) = claim{Holder: holder, Token: token}
	return s.takeChanges(nil)
}

// claim reserves a value of a unique index for this actor's key, and fails if another key has it.
// It returns the random ID (claim.Token) with which the claim is later released.
func (i *instance) claim(ctx context.Context, v indexedValue) ([]byte, error) {
	if err := i.checkIndex(ctx, v.index); err != nil && v.isNew() {
		return nil, protocol.Errorf(protocol.AppUnavailable, "%s cannot check a value of the unique index %s: %v",
			i.key, v.index.Name, err)
	}
	t := Current(ctx)
	// The delivery of a message has saved the pre-images, and holds the endpoint's lock.
	isSaved := t.received != nil || i.h.hasPreImages(i.act, t.e)
	// Otherwise a snapshot could have the value both in this key and in the one that gave it up.
	if !isSaved {
		return nil, protocol.Errorf(protocol.AppRetry, "%s is being saved for a snapshot", i.key)
	}
	c, err := i.writeClaim(ctx, v)
	if err != nil {
		return nil, err
	}
	if c.isShared() && v.isNew() {
		switch isTaken, err := i.h.isIndexed(ctx, i.key, v.index.Name, v.value); {
		case err != nil:
			return nil, err
		case isTaken:
			return nil, duplicateError(i.key, v.index)
		}
	}
	return []byte(c.Token), nil
}

// checkIndex returns an error if keys may have values for which the claims do not protect them, although the
// index has been ready.
func (i *instance) checkIndex(ctx context.Context, index *Index) error {
	if err := i.h.cfg.Member.CheckIndex(ctx, i.d.Name, index.Name); err != nil {
		return err
	}
	p := i.h.placement()
	if p.BuildOf(i.d.Name, index.Name).IsRebuilding {
		return errors.New("it is being rebuilt; see: cluster index status")
	}
	if why := p.WhyUnfitFor(i.d.Name, index.Name, i.d.SchemaVersion); why != "" {
		return errors.New(why)
	}
	return nil
}

// writeClaim makes this key the holder of a value's claim, unless its present holder has the value.
func (i *instance) writeClaim(ctx context.Context, v indexedValue) (claim, error) {
	key := protocol.Key{Type: i.d.claims.Name, Name: claimName(v.index.Name, v.value)}
	for want := (claim{Holder: i.key.Name}); ; {
		q := protocol.Request{Key: key, Method: claimMethod, Body: want.encode()}
		b, err := i.askInternal(ctx, calls.Call{Request: q, Idempotent: true})
		if err != nil {
			return claim{}, err
		}
		have, err := parseClaim(b)
		if err != nil || have.Holder == want.Holder {
			return have, err
		}
		if want.Token == sharedSuffix {
			return claim{}, duplicateError(i.key, v.index)
		}
		switch holds, err := i.askHolder(ctx, protocol.Key{Type: i.key.Type, Name: have.Holder}, key.Name); {
		case err != nil:
			return claim{}, err
		case !holds:
			// The claim is stale. The token replaces it only if no handler has written it again meanwhile.
			want.Token = have.Token
		case have.isShared() || i.h.placement().Cluster() < upgrade.SharedClaims || v.isNew():
			return claim{}, duplicateError(i.key, v.index)
		default:
			// This key keeps the value. It must not become free when the holder gives it up.
			want.Token = sharedSuffix
		}
	}
}

// isIndexed reports whether an index has a value for any key of the type of except, other than that one.
func (h *Host) isIndexed(ctx context.Context, except protocol.Key, index, value string) (bool, error) {
	ctx, done := context.WithTimeout(ctx, indexTimeout)
	defer done()
	page, err := h.cfg.Member.Scan(ctx, calls.ListQuery{Type: except.Type, Index: index, From: value, To: value, Limit: 2})
	if err != nil {
		return false, protocol.Errorf(protocol.AppUnavailable, "%s cannot check a value that several keys have had, "+
			"because index %s does not answer; see: cluster index status", except, index)
	}
	return page.More || slices.ContainsFunc(page.Items, func(x raw.Item) bool {
		_, key := protocol.SplitEntry(x.Key)
		return key != except.Name
	}), nil
}

// duplicateError names neither the value nor its holder, because the caller may not be allowed to
// know them.
func duplicateError(k protocol.Key, index *Index) error {
	return protocol.Errorf(protocol.AppDuplicate, "%s cannot have this value of the unique index %s, "+
		"because another key has it", k, index.Name)
}

// askHolder asks the key that a claim names whether it still has the claimed value of a unique
// index. name is the name of the claim.
func (i *instance) askHolder(ctx context.Context, holder protocol.Key, name string) (bool, error) {
	ctx, done := context.WithTimeout(ctx, minHoldsTimeout+rand.N(minHoldsTimeout))
	defer done()
	b, err := i.askInternal(ctx, calls.Call{Request: protocol.Request{Key: holder, Method: holdsMethod,
		Body: []byte(name)}, ReadOnly: true})
	if err != nil {
		return false, err
	}
	return kinds.ParseBool(b)
}

// askInternal calls another key during a turn, to claim or check a value of a unique index. The
// call does not count as a side effect of the handler, and is sent even while this member stops.
// If it fails, the error is protocol.AppOverloaded or protocol.AppRetry.
func (i *instance) askInternal(ctx context.Context, c calls.Call) ([]byte, error) {
	c.ForCommit = true
	r, err := calls.Of(i.h.cfg.Node).Do(context.WithValue(ctx, calls.HandlerKey{}, &i.background), c)
	if errors.Is(err, rpc.ErrOverloaded) {
		return nil, protocol.Errorf(protocol.AppOverloaded, "%s cannot claim a unique value, because a queue or a disk of %s is full; "+
			"see: cluster status", i.key, c.Key.Hashed())
	}
	if err != nil { // the other key may only be busy for longer than minHoldsTimeout, while the caller has time left
		return nil, protocol.Errorf(protocol.AppRetry, "%s cannot check a unique value, because %s does not answer; try again",
			i.key, c.Key.Hashed())
	}
	if r.Version > Current(ctx).e.Version { // a snapshot or a rebuild may have begun
		return nil, protocol.Errorf(protocol.AppRetry, "the owner of %s does not know version %d yet", i.key, r.Version)
	}
	return r.Body, nil
}

// runHolds answers whether this key has a given value of a unique index, so that a stale claim can be
// replaced or deleted. It does not activate the actor, so a key that cannot be loaded answers too.
func (i *instance) runHolds(e *protocol.Execute) *protocol.Executed {
	name, value, _ := strings.Cut(string(e.Body), "/")
	token, hasPage := e.State.Data(protocol.TermPrefix + protocol.Term(name, value))
	holds := hasPage && string(token) != protocol.DuplicateToken
	index := i.d.Index(name)
	if index != nil && protocol.IndexSetOf(e.State).IsMissing(i.d.marksOf(i.h.placement(), index).added) {
		// The key is not in this build yet, so its state decides. If that cannot be loaded, the index reports
		// the key as failed, and it keeps its pages. An error here would fail the writes of other keys.
		if values, err := i.storedValues(e, index); err == nil {
			holds = slices.Contains(values, value)
		}
	}
	x := e.Outcome()
	x.Body = binenc.AppendBool(nil, holds)
	return x
}

// releases returns the durable messages that release the claims on those values of unique indexes
// that a write removes from its key.
func (h *Host) releases(e *protocol.Execute, changes []protocol.Change) (all []messages.Message) {
	if !e.State.HasPrefix(protocol.TermPrefix) || !slices.ContainsFunc(changes, func(ch protocol.Change) bool { return ch.Delete }) {
		return nil
	}
	d, after := h.types[e.Key.Type], kinds.PagesAfter(e.State.Under(protocol.TermPrefix, ""), changes)
	for p := range e.State.Under(protocol.TermPrefix, "") {
		term := p.Name[len(protocol.TermPrefix):]
		index, _ := protocol.ParseTerm(term)
		isUnique := len(p.Data) > 0 || d != nil && d.Index(index) != nil && d.Index(index).IsUnique
		if _, stays := after[p.Name]; !stays && isUnique && h.cfg.Caller.Known(e.Key.Type+membership.ClaimSuffix) {
			all = append(all, messages.Message{To: ClaimKey(e.Key.Type, term), Method: releaseMethod, Body: p.Data})
		}
	}
	return all
}
