package core

import (
	"slices"
	"strings"
)

// A secondary index is local to each copy, as in Cassandra's storage-attached indexes. The runner commits
// one page for each indexed value together with the state, and the store keeps these pages in the index
// ByTerm. So the index moves with its keys, and is never behind.
//
//	page                  content
//	@index/TERM           see Term; in a unique index, the token of the value's claim
//	@indexes/NAME/NAME/   empty; names the indexes for which the key has all of its pages, with "@/"
//	                      after a unique one if it has claimed all values

// Prefixes of the pages of secondary indexes.
const (
	TermPrefix     = "@index/"
	IndexSetPrefix = "@indexes/"
)

// termEnd ends a term. A zero byte in a value is escaped, so terms sort like their values.
const termEnd, escapedZero = "\x00\x01", "\x00\xff"

// Term returns the term for one value of an index. The name of the index has no slash and no zero byte.
func Term(index, value string) string {
	return index + "/" + strings.ReplaceAll(value, "\x00", escapedZero) + termEnd
}

// TermEnd returns the lowest name in ByTerm that follows all entries with a term.
func TermEnd(term string) string { return term[:len(term)-1] + "\x02" }

// ParseTerm is the inverse of Term.
func ParseTerm(term string) (index, value string) {
	index, value, _ = strings.Cut(strings.TrimSuffix(term, termEnd), "/")
	return index, strings.ReplaceAll(value, escapedZero, "\x00")
}

// SplitEntry splits the name of an entry of ByTerm into its term and the name of its key.
func SplitEntry(name string) (term, key string) {
	_, key, _ = strings.Cut(name, termEnd)
	return name[:len(name)-len(key)], key
}

// KeyOf returns the key of the copy that an entry of x stands for.
func (x Index) KeyOf(entry Key) Key {
	if x == ByTerm {
		_, entry.Name = SplitEntry(entry.Name)
	}
	return entry
}

// TermPosition returns the position in ByTerm of one term of a key.
func TermPosition(k Key, term string) Position { return Position{Key: Key{k.Type, term + k.Name}} }

// Terms returns the sorted terms of a copy.
func Terms(pages Pages) (terms []string) {
	for p := range pages.Under(TermPrefix, "") {
		if term, rest := SplitEntry(p.Name[len(TermPrefix):]); rest == "" && strings.HasSuffix(term, termEnd) {
			terms = append(terms, term)
		}
	}
	return terms
}

// subtractSorted returns the elements of a that are not in b.
func subtractSorted(a, b []string) (out []string) {
	for _, s := range a {
		if _, found := slices.BinarySearch(b, s); !found {
			out = append(out, s)
		}
	}
	return out
}

// IndexSet is the name of a key's page under IndexSetPrefix. It is IndexSetPrefix if a state has no such
// page, and "" for a key without a state.
type IndexSet string

// IndexSetOf returns the IndexSet of a copy.
func IndexSetOf(pages Pages) IndexSet {
	for p := range pages.Under(IndexSetPrefix, "") {
		return IndexSet(p.Name)
	}
	if pages.HasState() {
		return IndexSetPrefix
	}
	return ""
}

// IsMissing reports whether the key has a state that may be missing in an index.
func (s IndexSet) IsMissing(index string) bool {
	return s != "" && !strings.Contains(string(s), "/"+index+"/")
}

// hasUnindexed reports whether some copy of a type may be missing in an index. It covers the stored copies
// of all shards, and the unwritten changes of this one.
func (c *copies) hasUnindexed(typ, index string) bool {
	for change := range c.unwritten.all() {
		if s := change.slot; s.id.Type == typ && s.summary.IndexSet.IsMissing(index) {
			return true
		}
	}
	return c.storage.Unindexed(typ, index) > 0
}
