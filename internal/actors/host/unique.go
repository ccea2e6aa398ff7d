package host

import (
	"context"
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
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

	// verifyDelay is how long a claim lasts whose commit has failed, unless another key wants the value.
	verifyDelay = time.Minute
	// A key waits between minHoldsTimeout and twice that for the answer to holdsMethod. Keys that swap their
	// values wait for each other, and the first to give up lets the other continue.
	minHoldsTimeout = 500 * time.Millisecond
)

func newClaimType(of *Type) *Type {
	d := &Type{Name: of.Name + membership.ClaimSuffix, State: reflect.TypeFor[claim](), Replicas: of.Replicas,
		Idle: internalIdle, isDerived: true}
	d.Init()
	verify := d.DefineInternal(verifyMethod, func(ctx context.Context, state any, _ []byte) error {
		t := Current(ctx)
		holds, err := t.i.askHolder(ctx, protocol.Key{Type: of.Name, Name: state.(*claim).Holder}, t.Key())
		if err == nil && !holds {
			t.Delete()
		}
		return err
	})
	verifyLater := func(ctx context.Context) error {
		return verify.SetReminder(ctx, "verify", Current(ctx).Now().Add(verifyDelay), 0, &struct{}{})
	}
	d.DefineInternal(releaseMethod, func(ctx context.Context, state any, token []byte) error {
		if c := state.(*claim); c.Token != "" && c.Token != string(token) {
			// The claim was written again since, so it may be in use. But the commit that followed may have
			// failed, and then no release has the new token.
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
		if c.Holder == "" || c.Holder == want.Holder || c.Token == want.Token {
			*c, err = claim{want.Holder, strconv.FormatUint(rand.Uint64(), 36)}, verifyLater(ctx)
		}
		return c.encode(), err
	}
	return d
}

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

// claim reserves a value of a unique index for this actor's key, and fails if another key has it.
// It returns the random ID (claim.Token) with which the claim is later released.
func (i *instance) claim(ctx context.Context, index *Index, value string) ([]byte, error) {
	t, isSaved := Current(ctx), true
	// The delivery of a message has saved the pre-images, and holds the endpoint's lock.
	if t.received == nil && len(t.e.Delivery.Snapshots) > 0 {
		i.h.withEndpoint(i.act, func(p *endpoint) { isSaved = p.RequirePreImages(t.e) })
	}
	// Otherwise a snapshot could have the value both in this key and in the one that gave it up.
	if !isSaved {
		return nil, protocol.Errorf(protocol.AppRetry, "%s is being saved for a snapshot", i.key)
	}
	key := protocol.Key{Type: i.d.claims.Name, Name: claimName(index.Name, value)}
	for want := (claim{Holder: i.key.Name}); ; {
		q := protocol.Request{Key: key, Method: claimMethod, Body: want.encode()}
		b, err := i.askInternal(ctx, calls.Call{Request: q, Idempotent: true})
		if err != nil {
			return nil, err
		}
		have, err := parseClaim(b)
		if err != nil {
			return nil, err
		}
		if have.Holder == want.Holder {
			return []byte(have.Token), nil
		}
		switch holds, err := i.askHolder(ctx, protocol.Key{Type: i.key.Type, Name: have.Holder}, key.Name); {
		case err != nil:
			return nil, err
		case holds:
			return nil, duplicateError(i.key, index)
		}
		// The claim is stale. The token replaces it only if no handler has written it again meanwhile.
		want.Token = have.Token
	}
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
// If it fails, the error is protocol.AppOverloaded or protocol.AppUnavailable.
func (i *instance) askInternal(ctx context.Context, c calls.Call) ([]byte, error) {
	c.ForCommit = true
	r, err := calls.Of(i.h.cfg.Node).Do(context.WithValue(ctx, calls.HandlerKey{}, &i.background), c)
	if errors.Is(err, rpc.ErrOverloaded) {
		return nil, protocol.Errorf(protocol.AppOverloaded, "%s cannot claim a unique value, because a queue or a disk of %s is full; "+
			"see cluster status", i.key, c.Key.Hashed())
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.AppUnavailable, "%s cannot check a unique value, because %s does not answer; try again",
			i.key, c.Key.Hashed())
	}
	if r.Version > Current(ctx).e.Version { // a snapshot may have begun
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
	if index := i.d.Index(name); !hasPage && index != nil && protocol.IndexSetOf(e.State).IsMissing(name) {
		// The key is not indexed yet, so its state decides. If that cannot be loaded, the index reports the
		// key as failed. An error here would fail the writes of other keys.
		values, _ := i.storedValues(e, index)
		holds = slices.Contains(values, value)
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
		index, value := protocol.ParseTerm(p.Name[len(protocol.TermPrefix):])
		isUnique := len(p.Data) > 0 || d != nil && d.Index(index) != nil && d.Index(index).IsUnique
		if _, stays := after[p.Name]; !stays && isUnique && h.cfg.Caller.Known(e.Key.Type+membership.ClaimSuffix) {
			to := protocol.Key{Type: e.Key.Type + membership.ClaimSuffix, Name: claimName(index, value)}
			all = append(all, messages.Message{To: to, Method: releaseMethod, Body: p.Data})
		}
	}
	return all
}
