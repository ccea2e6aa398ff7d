package messages

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// Page names and the check interval of the internal keys (protocol.PreImageType) that store
// pre-images. Such a key is named by PreImageKey. It is written once,
// and deletes itself after its snapshot has ended.

const (
	preImagePage = "pages"
	savedAtPage  = "saved"
	// minPreImageCheck is the time after which a pre-image first checks whether its snapshot still runs. Each
	// check is a commit, so the interval doubles.
	minPreImageCheck = time.Minute
)

// PreImageKey returns the key that stores the pre-image of k for a snapshot. The snapshot is
// identified by the placement version at which it began.
func PreImageKey(snapshot uint64, k protocol.Key) protocol.Key {
	name := PreImageName(snapshot, protocol.Position{At: uint64(k.Token()), Key: k})
	return protocol.Key{Type: protocol.PreImageType, Name: name}
}

// PreImageName returns the name of the pre-image of the key at a position of protocol.ByToken. The
// names sort like the positions, which is the order in which a snapshot reads: a space is below all
// characters of types.
func PreImageName(snapshot uint64, p protocol.Position) string {
	return fmt.Sprintf("%d/%016x/%s %s", snapshot, p.At, p.Key.Type, p.Key.Name)
}

// OriginalKey returns the key whose pre-image has the given name.
func OriginalKey(name string) (k protocol.Key) {
	_, name, _ = strings.Cut(name, "/") // the snapshot
	_, name, _ = strings.Cut(name, "/") // the token
	k.Type, k.Name, _ = strings.Cut(name, " ")
	return k
}

// PagesIn returns the state that a key had when a snapshot began, given the pages of the key that
// stores this pre-image. The result is empty if the key did not exist then.
func PagesIn(preImage map[string][]byte) (map[string][]byte, error) {
	r := binenc.NewReader(preImage[preImagePage])
	pages := r.Pages()
	if !r.Whole() {
		return nil, errors.New("its pre-image cannot be decoded")
	}
	return pages, nil
}

// appendPages encodes the pages of a key that belong in a snapshot.
func appendPages(dst []byte, state protocol.Pages) []byte {
	pages := slices.DeleteFunc(slices.Clone(state.All()), func(p protocol.Page) bool { return protocol.IsDedupPage(p.Name) })
	dst = binenc.AppendNumber(dst, uint64(len(pages)))
	for _, p := range pages {
		dst = binenc.Append(binenc.Append(dst, p.Name), p.Data)
	}
	return dst
}

// RunPreImage is the handler of the internal keys that store pre-images. It saves the pages that a
// request carries, and deletes them after the snapshot has ended. Only the first request counts,
// because the original key may have run or removed a message since.
func RunPreImage(e *protocol.Execute, now due.Wall) *protocol.Executed {
	text, _, _ := strings.Cut(e.Key.Name, "/")
	snapshot, _ := strconv.ParseUint(text, 10, 64)
	hasEnded := e.Version >= snapshot && !slices.Contains(e.Delivery.Snapshots, snapshot)
	checkAfter := func(d time.Duration) protocol.Change {
		return protocol.Change{Name: protocol.DuePage, Data: now.Add(max(d, minPreImageCheck)).Append(nil)}
	}
	switch exists := e.State.HasState(); {
	case exists && hasEnded:
		return answer(e, nil, protocol.Change{Delete: true}, protocol.Change{Name: protocol.DuePage, Delete: true})
	case exists && e.Method == protocol.DueMethod:
		savedAt, _ := e.State.Data(savedAtPage)
		return answer(e, nil, checkAfter(time.Duration(now-min(now, due.WallIn(savedAt)))))
	case !exists && !hasEnded && e.Method == protocol.ControlMethod:
		return answer(e, nil, protocol.Change{Name: preImagePage, Data: e.Body}, protocol.Change{Name: savedAtPage, Data: now.Append(nil)},
			checkAfter(0))
	}
	return answer(e, nil)
}

// preImages tracks the pre-images that an activation has saved.
type preImages struct {
	saved    []uint64 // the running snapshots that have one
	isSaving bool
	waiting  []func(ok bool) // see afterSaving
}

// hasPreImages reports whether the key has a pre-image in every running snapshot.
func (p *Endpoint) hasPreImages(e *protocol.Execute) bool {
	x, running := &p.preImages, e.Delivery.Snapshots
	x.saved = slices.DeleteFunc(x.saved, func(s uint64) bool { return !slices.Contains(running, s) })
	return len(x.saved) == len(running)
}

// RequirePreImages reports whether the key has saved its pre-image for every running snapshot. If
// not, it begins to save one, and the caller must retry its write later. Call it before a write
// that depends on another key's commit, so that snapshots stay consistent across keys.
func (p *Endpoint) RequirePreImages(e *protocol.Execute) bool {
	p.key = e.Key
	has := p.hasPreImages(e)
	if !has {
		p.savePreImages(e)
	}
	return has
}

// savePreImages begins to save a missing pre-image, unless that is under way. It reads the key with a call,
// because the state of e may never be committed.
func (p *Endpoint) savePreImages(e *protocol.Execute) {
	x := &p.preImages
	if x.isSaving {
		return
	}
	// Pre-images are saved one at a time. The caller's next attempt finds any other that is missing.
	snapshot := e.Delivery.Snapshots[slices.IndexFunc(e.Delivery.Snapshots, func(s uint64) bool { return !slices.Contains(x.saved, s) })]
	done := func(r *protocol.Result) {
		waiting := x.waiting
		x.isSaving = false
		x.waiting = nil
		if r.Code == protocol.CodeOK {
			x.saved = append(x.saved, snapshot)
		}
		for _, f := range waiting {
			f(r.Code == protocol.CodeOK)
		}
	}
	x.isSaving = true
	p.call(controlRequest(p.key, &controlBody{Op: opReadPages, Version: snapshot}), func(r *protocol.Result) {
		if r.Code != protocol.CodeOK {
			// The waiting callers must learn of the failure, and a later one must be able to try again.
			done(r)
			return
		}
		to := PreImageKey(snapshot, p.key)
		p.call(protocol.Request{Key: to, Method: protocol.ControlMethod, Body: r.Body}, done)
	})
}

// afterSaving calls f once the pre-image that is being saved is stored, or immediately if none is
// being saved. ok is false if the saving has failed.
func (p *Endpoint) afterSaving(f func(ok bool)) {
	if x := &p.preImages; x.isSaving {
		x.waiting = append(x.waiting, f)
	} else {
		f(len(x.saved) > 0)
	}
}
