package clustertest

import (
	"encoding/binary"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/logs"
	"chainmail/internal/binenc"
)

// pageMap is a logs.Pages.
type pageMap map[string][]byte

func (m pageMap) Page(name string) ([]byte, bool) {
	return m[name], m[name] != nil
}

func (m pageMap) SetPage(name string, data []byte) { m[name] = data }

// pagesOfLongLog returns the state of a key whose log lists full segments with the given total size.
func pagesOfLongLog(field string, bytes int64) map[string][]byte {
	const generation, entriesPerSegment = 0x0e8d4a51000b930e, 2000
	segments := uint64((bytes + logs.SegmentBytes - 1) / logs.SegmentBytes)
	next := segments * entriesPerSegment
	var bounds []byte
	for _, n := range []uint64{0, next, segments * logs.SegmentBytes} { // as logs.BoundsOf reads them
		bounds = binenc.AppendNumber(bounds, n)
	}
	pages := pageMap{
		field + protocol.LogGenerationSuffix: binary.BigEndian.AppendUint64(nil, generation),
		field + "/":                          bounds,
		logs.PagePrefix(field):               must(actor.CBOR.Marshal(map[string]uint64{"TailFirst": next})),
	}
	f := logs.Open(pages, field)
	f.TailBytes = 0
	for n := range segments {
		f.Segments.Append(logs.Segment{End: (n + 1) * entriesPerSegment, Bytes: logs.SegmentBytes, Generation: generation})
	}
	must(0, f.Save())
	return pages
}
