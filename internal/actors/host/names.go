package host

import (
	"slices"
	"strings"
)

// Names is a sorted set of page names, with which a Map iterates over its entries in order. It is
// stored in blocks, so adding or removing a name moves only the names of its block.
type Names struct {
	n      int
	blocks [][]string // no block is empty
}

// maxBlockNames is the number of names above which a block of the sorted set Names is split.
const maxBlockNames = 256

func namesOf(all []string) *Names {
	slices.Sort(all)
	s := &Names{n: len(all)}
	for b := range slices.Chunk(all, maxBlockNames/2) {
		s.blocks = append(s.blocks, slices.Clone(b))
	}
	return s
}

// search returns the position of a name, or the position where it would be.
func (s *Names) search(name string) (block, i int, found bool) {
	compareFirst := func(b []string, n string) int { return strings.Compare(b[0], n) }
	block, found = slices.BinarySearchFunc(s.blocks, name, compareFirst)
	if found || len(s.blocks) == 0 {
		return block, 0, found
	}
	block = max(block-1, 0)
	i, found = slices.BinarySearch(s.blocks[block], name)
	return block, i, found
}

func (s *Names) add(name string) {
	b, i, found := s.search(name)
	switch {
	case found:
		return
	case len(s.blocks) == 0:
		s.blocks = [][]string{{name}}
	default:
		all := slices.Insert(s.blocks[b], i, name)
		s.blocks[b] = all
		if len(all) > maxBlockNames {
			half := len(all) / 2
			s.blocks = slices.Replace(s.blocks, b, b+1, all[:half:half], slices.Clone(all[half:]))
		}
	}
	s.n++
}

func (s *Names) remove(name string) {
	b, i, found := s.search(name)
	if !found {
		return
	}
	s.n--
	s.blocks[b] = slices.Delete(s.blocks[b], i, i+1)
	if len(s.blocks[b]) == 0 {
		s.blocks = slices.Delete(s.blocks, b, b+1)
	}
}

// From returns the smallest name that is not less than name.
func (s *Names) From(name string) (string, bool) {
	b, i, _ := s.search(name)
	return s.nameAt(b, i)
}

// After returns the smallest name that is greater than name.
func (s *Names) After(name string) (string, bool) {
	b, i, found := s.search(name)
	if found {
		i++
	}
	return s.nameAt(b, i)
}

// nameAt returns name i of block b. The end of a block stands for the start of the next one.
func (s *Names) nameAt(b, i int) (string, bool) {
	if b < len(s.blocks) && i == len(s.blocks[b]) {
		b++
		i = 0
	}
	if b >= len(s.blocks) {
		return "", false
	}
	return s.blocks[b][i], true
}

// Before returns the largest name that is less than name.
func (s *Names) Before(name string) (string, bool) {
	switch b, i, _ := s.search(name); {
	case i > 0:
		return s.blocks[b][i-1], true
	case b > 0:
		return s.blocks[b-1][len(s.blocks[b-1])-1], true
	}
	return "", false
}

// Last returns the largest name.
func (s *Names) Last() (string, bool) {
	if s.n == 0 {
		return "", false
	}
	last := s.blocks[len(s.blocks)-1]
	return last[len(last)-1], true
}

// Len returns the number of names.
func (s *Names) Len() int { return s.n }

// All returns all names, sorted.
func (s *Names) All() []string { return slices.Concat(s.blocks...) }
