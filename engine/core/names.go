package core

import (
	"iter"
	"slices"
	"strings"
)

// names holds the slots of one type that have a state, sorted by name. A listing then reads no more
// slots than it shows. The index takes about 12 bytes for each slot. Slots are in blocks and blocks
// are in groups, so that a change moves only a few hundred elements, even among millions.
type names struct {
	typ    string
	n      int // also counts the slots that wait in table.unlisted
	groups []part[nameBlock]
}

type nameBlock = part[*slot]

// part is a run of elements in the order of their names. It is never empty. Its names are not below
// low, except in the very first part. All names in earlier parts are below low. A search compares
// only the low names, because the slots are scattered over the memory.
type part[T any] struct {
	low   string
	in    []T
	mixed bool // a block whose slots may be in any order: it is sorted only when it is read or divided
}

const (
	// blockNames is the maximum number of slots in a block, and groupBlocks the maximum number of
	// blocks in a group.
	blockNames  = 64
	groupBlocks = 256
)

func compareName(s *slot, name string) int { return strings.Compare(s.id.Name, name) }

// partOf returns the index of the part that a name belongs to.
func partOf[T any](parts []part[T], name string) int {
	lo, hi := 1, len(parts)
	if parts[hi-1].low <= name { // names often come in order
		return hi - 1
	}
	for lo < hi {
		if m := int(uint(lo+hi) / 2); parts[m].low <= name {
			lo = m + 1
		} else {
			hi = m
		}
	}
	return lo - 1
}

// find returns the block that a name belongs to. The list must not be empty.
func (l *names) find(name string) (group, block int) {
	group = partOf(l.groups, name)
	return group, partOf(l.groups[group].in, name)
}

func (l *names) add(s *slot) {
	if len(l.groups) == 0 {
		l.groups = []part[nameBlock]{{in: []nameBlock{{in: []*slot{s}}}}}
		return
	}
	g, b := l.find(s.id.Name)
	blocks := l.groups[g].in
	block := &blocks[b]
	last := b == len(blocks)-1
	block.mixed = block.mixed || !last || compareName(block.in[len(block.in)-1], s.id.Name) > 0
	block.in = appendTight(block.in, s)
	if len(block.in) <= blockNames {
		return
	}
	slots := sorted(block)
	if last && slots[blockNames] == s { // names that arrive in order fill their blocks
		block.in = slices.Clone(slots[:blockNames])
		clear(slots)
		blocks = append(blocks, nameBlock{low: s.id.Name, in: append(slots[:0], s)})
	} else {
		cut := len(slots) / 2
		blocks = divide(blocks, b, cut, slots[cut].id.Name)
	}
	if l.groups[g].in = blocks; len(blocks) > groupBlocks {
		cut := len(blocks) / 2
		l.groups = divide(l.groups, g, cut, blocks[cut].low)
	}
}

// named is a slot with its name.
type named struct {
	name string
	*slot
}

// sorted returns the slots of a block in the order of their names. It first reads all names, side
// by side, because most of the time is spent waiting for memory.
func sorted(b *nameBlock) []*slot {
	if !b.mixed {
		return b.in
	}
	var buf [blockNames + 1]named
	by := buf[:len(b.in)]
	for i, s := range b.in {
		by[i] = named{s.id.Name, s}
	}
	slices.SortFunc(by, func(x, y named) int { return strings.Compare(x.name, y.name) })
	for i := range by {
		b.in[i] = by[i].slot
	}
	b.mixed = false
	return b.in
}

// divide splits a part in two that share no memory. low is the lowest name of the second part.
func divide[T any](parts []part[T], i, cut int, low string) []part[T] {
	in := parts[i].in
	next := part[T]{low: low, in: slices.Clone(in[cut:])}
	clear(in[cut:])
	parts[i].in = in[:cut]
	return slices.Insert(parts, i+1, next)
}

func (l *names) remove(s *slot) {
	g, b := l.find(s.id.Name)
	group := &l.groups[g]
	i := slices.Index(group.in[b].in, s)
	group.in[b].in = slices.Delete(group.in[b].in, i, i+1)
	group.in = join(group.in, b, blockNames/2)
	l.groups = join(l.groups, g, groupBlocks/2)
}

// join removes a part that is empty. Otherwise it merges the part with a neighbour if both together
// have at most few elements.
func join[T any](parts []part[T], i, few int) []part[T] {
	if len(parts[i].in) == 0 {
		return slices.Delete(parts, i, i+1)
	}
	for _, i := range [...]int{i, i - 1} {
		if i >= 0 && i+1 < len(parts) && len(parts[i].in)+len(parts[i+1].in) <= few {
			parts[i].in = append(parts[i].in, parts[i+1].in...)
			parts[i].mixed = parts[i].mixed || parts[i+1].mixed
			return slices.Delete(parts, i+1, i+2)
		}
	}
	return parts
}

// from returns the slots in order, starting at a name.
func (l *names) from(name string) iter.Seq[*slot] {
	return func(yield func(*slot) bool) {
		if l == nil || len(l.groups) == 0 {
			return
		}
		g, b := l.find(name)
		i, _ := slices.BinarySearchFunc(sorted(&l.groups[g].in[b]), name, compareName)
		for ; g < len(l.groups); g, b = g+1, 0 {
			for blocks := l.groups[g].in; b < len(blocks); b, i = b+1, 0 {
				for _, s := range sorted(&blocks[b])[i:] {
					if !yield(s) {
						return
					}
				}
			}
		}
	}
}
