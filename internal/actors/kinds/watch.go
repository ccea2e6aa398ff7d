package kinds

import (
	"bytes"
	"fmt"
	"hash/fnv"
	"iter"
	"maps"
	"strconv"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// All types have protocol.WatchMethod, a long poll for the latest state of a key. It works like a
// conditional GET of HTTP:
//
//	request  the ETag of the state that the watcher has, or nothing at first
//	answer   the ETag of the current state, then the name and data of each page, with their lengths
//
// While the two ETags are equal, the request waits. Its answer is empty if the wait times out. The
// request is an ordinary read, which a quorum confirms. So a watcher sees only committed states,
// and never an older one after a newer one. delta.go adds a request for only the changes.

// etagBytes is the length of an ETag.
const etagBytes = 8

// WatchedState is the state of a key as a watcher gets it.
type WatchedState struct {
	ETag  []byte            // the body of the watcher's next request
	Pages map[string][]byte // empty if the key has no state
}

// RunWatch answers a watcher with the current state of the key. If the watcher already has that
// state, the message waits for a change.
func RunWatch(e *protocol.Execute) *protocol.Executed { return new(Removals).RunWatch(e) }

// runWholeWatch answers a request that has at most an ETag.
func runWholeWatch(e *protocol.Execute) *protocol.Executed {
	if n := len(e.Body); n != 0 && n != etagBytes {
		return invalidWatch(e)
	}
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq}
	etag := etagOf(e.State)
	if bytes.Equal(etag, e.Body) {
		x.Waits = true
		return x
	}
	x.Body = etag
	for p := range e.State.Each() {
		if IsWatchedPage(p.Name) {
			x.Body = appendPage(x.Body, p.Name, p.Data)
		}
	}
	return x
}

func invalidWatch(e *protocol.Execute) *protocol.Executed {
	return &protocol.Executed{Activation: e.Activation, Seq: e.Seq, AppCode: protocol.AppInvalid,
		Text: fmt.Sprintf("cannot decode %d bytes as the request of a watcher", len(e.Body))}
}

func appendPage(dst []byte, name string, data []byte) []byte {
	return binenc.Append(binenc.Append(dst, name), data)
}

// ETagIn returns a copy of the ETag of an encoded state.
func ETagIn(state []byte) []byte { return bytes.Clone(state[:min(len(state), etagBytes)]) }

// etagOf hashes the names and stamps of the pages that watchers see. The stamp of the key would not
// do: it also changes with each new activation, and with each write of an internal page.
func etagOf(state protocol.Pages) []byte {
	hash := fnv.New64a()
	var buf []byte
	for p := range state.Each() {
		if IsWatchedPage(p.Name) {
			buf = binenc.Append(buf[:0], p.Name)
			buf = binenc.Append(buf, p.Stamp.String())
			hash.Write(buf)
		}
	}
	return hash.Sum(nil)
}

// ParseWatchedState decodes a non-empty answer to a watch request. The pages share the memory of b.
func ParseWatchedState(b []byte) (WatchedState, error) {
	r := binenc.NewReader(b)
	// The ETag is copied, so that a waiting request does not keep the whole answer in memory.
	state := WatchedState{ETag: bytes.Clone(r.Take(etagBytes)), Pages: map[string][]byte{}}
	for r.More() {
		name := r.Text()
		state.Pages[name] = r.Bytes()
	}
	if r.Bad() {
		return WatchedState{}, protocol.Errorf(protocol.AppInvalid, "cannot decode %d bytes as the state of a key", len(b))
	}
	return state, nil
}

// SchemaPage is the page that holds the schema version of a state. Watchers need it to decode the
// other pages. With schema version 0, it is stored only if the state has no other page, so that
// the key exists whatever its value is.
const SchemaPage = "@schema"

// SchemaVersion returns the schema version in which a state is stored. data and isStored are the result
// of looking up its SchemaPage.
func SchemaVersion(data []byte, isStored bool) (int, error) {
	if !isStored {
		return 0, nil
	}
	n, err := strconv.Atoi(string(data))
	if err != nil || n < 0 {
		return 0, Undecodable(SchemaPage, "a schema version")
	}
	return n, nil
}

// IsWatchedPage reports whether watchers of a key see the named page. They see the actor's own
// pages and its schema version, but no other internal page.
func IsWatchedPage(page string) bool { return !protocol.IsInternal(page) || page == SchemaPage }

// WatchedAfter returns the pages of a key that are visible to watchers, as they are after the
// changes in x. It returns nil and false if x changes none of them.
func WatchedAfter(e *protocol.Execute, x *protocol.Executed) (pages map[string][]byte, hasChanged bool) {
	if !changesWatchedPage(e, x) {
		return nil, false
	}
	pages = PagesAfter(e.State.Each(), x.Changes)
	maps.DeleteFunc(pages, func(name string, _ []byte) bool { return !IsWatchedPage(name) })
	return pages, true
}

// PagesAfter returns the pages of the actor's state that result from applying changes to some pages.
func PagesAfter(before iter.Seq[*protocol.Page], changes []protocol.Change) map[string][]byte {
	pages := map[string][]byte{}
	for p := range before {
		if protocol.IsStatePage(p.Name) {
			pages[p.Name] = p.Data
		}
	}
	for _, ch := range changes {
		switch {
		case ch.Name == "":
			clear(pages)
		case ch.Delete:
			delete(pages, ch.Name)
		case protocol.IsStatePage(ch.Name):
			pages[ch.Name] = ch.Data
		}
	}
	return pages
}

// changesWatchedPage reports whether a message has changed a page that watchers see.
func changesWatchedPage(e *protocol.Execute, x *protocol.Executed) bool {
	for _, ch := range x.Changes {
		if ch.Name == "" { // deletes the whole state
			for p := range e.State.Each() {
				if IsWatchedPage(p.Name) {
					return true
				}
			}
		} else if IsWatchedPage(ch.Name) {
			return true
		}
	}
	return false
}
