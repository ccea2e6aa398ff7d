package core

import (
	"bytes"
	"slices"
	"sync"
)

// Bodies keeps Accepts and Accepteds to use them again. These two kinds make up most of the traffic.
// Each body belongs to a single message, and so does its list of answers. The zero value is ready to
// use.
type Bodies struct {
	accepts   *Accept
	accepteds *Accepted
}

// Each element of these pools is a list with the bodies of a whole frame. Using a pool for each
// message would take as long as encoding it.
var (
	accepts   = sync.Pool{New: func() any { return new(Accept) }}
	accepteds = sync.Pool{New: func() any { return new(Accepted) }}
)

// Accept returns an empty Accept. Its list of answers may have room.
func (x *Bodies) Accept() *Accept {
	a := x.accepts
	if a == nil {
		a = accepts.Get().(*Accept)
	}
	x.accepts, a.next = a.next, nil
	return a
}

// Accepted returns an empty Accepted.
func (x *Bodies) Accepted() *Accepted {
	a := x.accepteds
	if a == nil {
		a = accepteds.Get().(*Accepted)
	}
	x.accepteds, a.next = a.next, nil
	return a
}

// EmptyPages returns n empty pages. They belong to the message, and Free takes them back.
func (a *Accept) EmptyPages(n int) []Page {
	a.room = slices.Grow(a.room[:0], n)[:n]
	return a.room
}

// Room is memory for copies, their pages and the data of small pages.
type Room struct {
	Entries []SentCopy
	Pages   []Page
	Data    []byte
}

// LargeData is the size from which the data of a page never is in a Room.
const LargeData = 4 << 10

var rooms = sync.Pool{New: func() any { return new(Room) }}

// Room returns empty memory for the entries. It belongs to the message, and Free takes it back. New
// memory for each answer would cost a handoff more time than moving the data.
func (b *Pulled) Room() *Room {
	b.room = rooms.Get().(*Room)
	return b.room
}

// ownPages returns pages that share no memory with a Room.
func ownPages(ps []Page) []Page {
	ps = append([]Page(nil), ps...)
	for i := range ps {
		if len(ps[i].Data) < LargeData {
			ps[i].Data = bytes.Clone(ps[i].Data)
		}
	}
	return ps
}

// clone returns an equal Accept for another message.
func (a *Accept) clone() *Accept {
	b := *a
	b.Pages, b.room = slices.Clone(a.Pages), nil
	return &b
}

// Free takes back the memory of messages that were sent or taken. Nobody may use their Accepts,
// Accepteds and Pulleds any more. Whoever has the data of an Accept's pages may keep it.
// Calling Free is optional.
func Free(ms []Message) {
	var free Bodies
	free.takeBack(ms)
	if free.accepts != nil {
		accepts.Put(free.accepts)
	}
	if free.accepteds != nil {
		accepteds.Put(free.accepteds)
	}
}

// takeBack is like Free, but keeps the Accepts and Accepteds in x.
func (x *Bodies) takeBack(ms []Message) {
	for i := range ms {
		switch b := ms[i].Body.(type) {
		case *Accept:
			room := emptied(b.room)
			*b = Accept{}
			b.room, b.next = room, x.accepts
			x.accepts = b
		case *Accepted:
			*b = Accepted{next: x.accepteds}
			x.accepteds = b
		case *Pulled:
			if r := b.room; r != nil {
				clear(b.Entries)
				clear(r.Pages)
				clear(r.Data) // so that tests notice if some of it was kept
				*r = Room{b.Entries[:0], r.Pages[:0], r.Data[:0]}
				*b = Pulled{}
				rooms.Put(r)
			}
		}
	}
	clear(ms)
}

// spareElements is the longest list whose memory Free keeps.
const spareElements = 4

func emptied[T any](xs []T) []T {
	if cap(xs) > spareElements {
		return nil
	}
	clear(xs)
	return xs[:0]
}

var persists = sync.Pool{New: func() any { return new(Persist) }}

// Free takes back a Persist whose puts were copied. Their pages stay valid. Calling Free is optional.
func (p *Persist) Free() {
	clear(p.Puts)
	*p = Persist{Puts: p.Puts[:0]}
	persists.Put(p)
}
