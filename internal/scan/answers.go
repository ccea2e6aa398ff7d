package scan

import (
	"errors"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

const (
	// maxAnswerBytes is the maximum size of the copies in one answer, because package transport limits
	// answers to 1 MiB. A larger state is fetched in chunks.
	maxAnswerBytes = 768 << 10
	// copyOverheadBytes is at least what the encoding adds to the names, the stamp and the pages of a copy.
	copyOverheadBytes = 96
)

// errBadRequest is returned for a query or an answer with a value that no member sends.
var errBadRequest = errors.New("a value in the request is out of range; do the members run the same version?")

// answerHead is the part of each answer that decides whether it counts in a quorum.
type answerHead struct {
	protocol.FillState          // what held throughout all reads for the answer
	Now                due.Wall // the cluster time at the member
}

func (r *Scanner) headOf(reads []protocol.FillState) answerHead {
	head := answerHead{reads[0], due.Wall(r.Clock.ComparedWall())}
	for _, s := range reads {
		head.FillState = head.And(s)
	}
	return head
}

func (h answerHead) newCopyList() *copyList {
	return &copyList{answerHead: h, copies: map[string]replicaCopy{}}
}

// packedPages is the listed pages of a copy, in the encoding of binenc.Reader.Pages. As one string of
// bytes, they have a known size, and can be sent in chunks. nil means that no pages are sent.
type packedPages []byte

func packPages(ps []protocol.Page, isBackup bool) packedPages {
	n := 0
	for _, p := range ps {
		if isListedPage(p.Name, isBackup) {
			n++
		}
	}
	b := binenc.AppendNumber(make([]byte, 0, pagesSize(ps, isBackup)), uint64(n))
	for _, p := range ps {
		if isListedPage(p.Name, isBackup) {
			b = binenc.Append(binenc.Append(b, p.Name), p.Data)
		}
	}
	return b
}

// unpack returns nil if no pages were sent, or if they are damaged. The caller then fetches them.
func (b packedPages) unpack() map[string][]byte {
	if len(b) == 0 {
		return nil
	}
	in := binenc.NewReader(b)
	if pages := in.Pages(); in.Whole() {
		return pages
	}
	return nil
}

// isListedPage reports whether a page belongs in a listing. The pages of the state always do, and
// those of durable messages and outcomes do in a backup.
func isListedPage(page string, isBackup bool) bool {
	return protocol.IsStatePage(page) || isBackup && !protocol.IsDedupPage(page)
}

func pagesSize(ps []protocol.Page, isBackup bool) (n int) {
	for _, p := range ps {
		if isListedPage(p.Name, isBackup) {
			n += protocol.PageSize(p.Name, p.Data)
		}
	}
	return n
}
