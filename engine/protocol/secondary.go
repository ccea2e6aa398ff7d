package protocol

import "strings"

// A secondary index is local to each copy, as in Cassandra's storage-attached indexes. The runner commits
// one page for each indexed value together with the state, and the store keeps these pages in the index
// ByTerm. So the index moves with its keys, and is never behind.
//
//	page                  content
//	@index/TERM           see Term; in a unique index, the token of the value's claim, or
//	                      DuplicateToken
//	@indexes/MARK/MARK/   empty; a mark names the build of an index that has processed the key's state;
//	                      see also ClaimedSuffix and FailedPrefix

// Prefixes of the pages of secondary indexes.
const (
	TermPrefix     = "@index/"
	IndexSetPrefix = "@indexes/"
)

// termEnd ends a term. A zero byte in a value is escaped, so terms sort like their values.
const termEnd, escapedZero = "\x00\x01", "\x00\xff"

// Term encodes one value of a secondary index as the string under which it is stored. The name of
// the index has no slash and no zero byte.
func Term(index, value string) string {
	return index + "/" + strings.ReplaceAll(value, "\x00", escapedZero) + termEnd
}

// TermEnd returns the exclusive upper bound for a scan of all secondary index entries with the
// given term.
func TermEnd(term string) string { return term[:len(term)-1] + "\x02" }

// ParseTerm returns the name of the secondary index and the value that a term encodes. It is the
// inverse of Term.
func ParseTerm(term string) (index, value string) {
	index, value, _ = strings.Cut(strings.TrimSuffix(term, termEnd), "/")
	return index, strings.ReplaceAll(value, escapedZero, "\x00")
}

// SplitEntry splits the name of a secondary index entry into its term and the name of the key that
// has the term.
func SplitEntry(name string) (term, key string) {
	_, key, _ = strings.Cut(name, termEnd)
	return name[:len(name)-len(key)], key
}

// KeyOf returns the key of the copy that an entry of index x refers to. Only in a secondary index
// does that differ from the entry's own key, whose name begins with a term.
func (x Index) KeyOf(entry Key) Key {
	if x == ByTerm {
		_, entry.Name = SplitEntry(entry.Name)
	}
	return entry
}

// TermPosition returns where the entry for one term of a key is in the index of all secondary
// index terms (ByTerm).
func TermPosition(k Key, term string) Position { return Position{Key: Key{k.Type, term + k.Name}} }

// Terms returns the sorted secondary index terms that a copy's pages hold.
func Terms(pages Pages) (terms []string) {
	for p := range pages.Under(TermPrefix, "") {
		if term, rest := SplitEntry(p.Name[len(TermPrefix):]); rest == "" && strings.HasSuffix(term, termEnd) {
			terms = append(terms, term)
		}
	}
	return terms
}

// IndexSet names the secondary indexes in which a key's state has been indexed. It is the name of
// the key's page under IndexSetPrefix, just that prefix if the state has no such page, and "" for
// a key without a state.
type IndexSet string

// ClaimedSuffix follows the mark of a unique index if the key has also tried to claim all its values.
// The mark without the suffix is then not missing either.
const ClaimedSuffix = "/@"

// FailedPrefix precedes the mark of an index if the key could not be indexed or has a duplicate. The
// mark without the prefix is then not missing either, so the key does not keep the index from being ready.
const FailedPrefix = "@failed/"

// DuplicateToken is the content of the page of a unique value that another key has claimed.
const DuplicateToken = "-"

// IndexSetOf returns the secondary indexes in which a copy with these pages has been indexed.
func IndexSetOf(pages Pages) IndexSet {
	for p := range pages.Under(IndexSetPrefix, "") {
		return IndexSet(p.Name)
	}
	if pages.HasState() {
		return IndexSetPrefix
	}
	return ""
}

// Has reports whether the key has the given mark.
func (s IndexSet) Has(mark string) bool { return strings.Contains(string(s), "/"+mark+"/") }

// IsMissing reports whether the key has a state, but not the given mark.
func (s IndexSet) IsMissing(mark string) bool { return s != "" && !s.Has(mark) }
