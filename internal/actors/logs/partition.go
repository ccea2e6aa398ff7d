package logs

import (
	"encoding/binary"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// The partition of a topic is a Log in the fields of an ordinary state, which package topic writes. This file
// reads those pages, so that its segments follow the same rules as those of an actor.Log. It needs no definition
// of the topic, because no program may have that any more.

// The pages of a partition, and the only page of its segments.
const (
	headPage       = "Head"
	segmentsPrefix = "Segments/"
	tailPrefix     = "Tail/"
	batchesPage    = "Batches" // a CBOR byte string with the batches in CBOR
)

// The methods of a topic's segments, and those that get their replies, besides protocol.TopicStoreMethod. Stored
// messages have these names.
const (
	TopicDropMethod     = "@drop"
	TopicRedactMethod   = "@redact" // body and answer: Erasures
	TopicRedactedMethod = "@redacted"
	TopicReadMethod     = "read"
	TopicOwnReadMethod  = "@read" // for subscribers; it bypasses interceptors
)

const (
	// PartitionField stands for the log of a partition, where an actor.Log has the name of its field.
	PartitionField = ""
	// topicGeneration is that of each segment of a topic, which stores none. Its offsets tell histories apart.
	topicGeneration = 1
)

// isTopicMessage reports whether a durable message is one between a partition and its segments.
func isTopicMessage(method string) bool {
	return slices.Contains([]string{protocol.TopicStoreMethod, protocol.TopicStoredMethod, TopicDropMethod,
		TopicRedactMethod, TopicRedactedMethod}, method)
}

// IsForTopicSegment reports whether RunSegment runs a request to a topic, other than a restore or a delete.
func IsForTopicSegment(q *protocol.Request) bool {
	isRead := q.Method == TopicReadMethod || q.Method == TopicOwnReadMethod
	return IsTopicSegment(q.Key.Name) && (isRead || isTopicMessage(q.Method) || q.Method == DropMethod)
}

// IsTopicSegment reports whether the name of a topic's key is that of a segment, such as "3/7".
func IsTopicSegment(name string) bool {
	partition, segment, hasSlash := strings.Cut(name, "/")
	return hasSlash && isNumber(partition) && isNumber(segment)
}

func isNumber(text string) bool {
	_, err := strconv.ParseUint(text, 10, 64)
	return err == nil
}

// TopicSegmentOwner returns the partition to which a key belongs, if its pages are those of a topic's segment.
func TopicSegmentOwner(k protocol.Key, pages map[string][]byte) (partition protocol.Key, isSegment bool) {
	const byteString = 2 // a major type of CBOR; another actor may have a field with this name
	if page := pages[batchesPage]; len(page) == 0 || page[0]>>5 != byteString || !IsTopicSegment(k.Name) {
		return protocol.Key{}, false
	}
	k.Name, _, _ = strings.Cut(k.Name, "/")
	return k, true
}

// IsOfTopic reports whether the pages of a key are those of a topic's segment, or of a partition that has had events.
func IsOfTopic(k protocol.Key, pages map[string][]byte) bool {
	_, isSegment := TopicSegmentOwner(k, pages)
	return isSegment || isPartition(k, pages[headPage])
}

// IsUnusedPartition reports whether the key of e, which is a topic's, is a partition that has had no event.
func IsUnusedPartition(e *protocol.Execute) bool {
	f := openPartition(newWrite(e, nil))
	return isNumber(e.Key.Name) && f.err == nil && f.Next == 0
}

func isPartition(k protocol.Key, head []byte) bool {
	var fields struct{ SealTag *string }
	return isNumber(k.Name) && decodeHead(head, &fields) == nil && fields.SealTag != nil
}

// decodeHead decodes the page of a partition's head. Like any field of a state, that may have an annotation.
func decodeHead(page []byte, v any) error {
	return decode(codec.PageOf(codec.CBOR, reflect.TypeFor[Head]()).WithoutAnnotation(page), v)
}

// openPartition returns the log of a partition, only to be read.
func openPartition(pages Pages) *Field {
	f := &Field{name: PartitionField, pages: pages}
	if data, exists := pages.Page(headPage); exists {
		f.err = decodeHead(data, &f.head.Head)
	}
	f.Log = Log{Head: &f.head.Head, Segments: openList[Segment](f, segmentsPrefix), Tail: openList[Batch](f, tailPrefix)}
	return f
}

// openList reads the pages of an actor.List.
func openList[T any](f *Field, prefix string) *pageList[T] {
	data, _ := f.pages.Page(prefix)
	bounds := binenc.NewReader(data)
	return &pageList[T]{f: f, prefix: prefix, first: new(bounds.Number()), next: new(bounds.Number()),
		decode: func(_ uint64, data []byte) (v T, isValid bool) {
			err := decode(data, &v)
			return v, err == nil
		}}
}

// restorePartition completes the restore of a key, if that is a partition. It drops the segments that are no longer
// listed, and sets the floor for its next offset.
func (w *write) restorePartition(now due.Wall) {
	live := newWrite(w.e, nil)
	liveHead, _ := live.Page(headPage)
	savedHead, _ := w.Page(headPage)
	if !isPartition(w.e.Key, liveHead) && !isPartition(w.e.Key, savedHead) {
		return
	}
	before, after := openPartition(live), openPartition(w)
	if after.err == nil {
		w.dropUnlisted(before, after)
	}
	// The time makes it differ from the floor of any saved state, also of one from another cluster.
	floor := max(before.Next+1, RestoredFloor(w.e.State)+1, uint64(now.Time().UnixMicro()))
	w.SetPage(protocol.RestoredPage, binary.BigEndian.AppendUint64(nil, floor))
}

// RestoredFloor returns a number above each position that a partition had issued before its last restore, or 0.
func RestoredFloor(partition protocol.Pages) uint64 {
	data, _ := partition.Data(protocol.RestoredPage)
	return uint64(due.WallIn(data))
}

// serveTopicRead answers with all batches of a topic's segment.
func (s segment) serveTopicRead(e *protocol.Execute) ([]byte, error) {
	var q struct { // a part of a topic's request
		Offset           uint64 `json:"offset"`
		End              uint64 `json:"end"`
		KeepsAnnotations bool   `json:"annotations"`
	}
	if err := decode(e.Body, &q); err != nil {
		return nil, err
	}
	r := segmentReader{segment: s}
	if _, exists := r.at(q.Offset); exists || r.err != nil { // readers may skip a deleted segment, but no damaged one
		for i := 0; i < len(r.batches) && !q.KeepsAnnotations; i++ {
			r.batches[i].Records = codec.WithoutAnnotation(r.batches[i].Records)
		}
		return encode(map[string][]Batch{"batches": r.batches}), r.err
	}
	if partition, _, _ := strings.Cut(e.Key.Name, "/"); e.Delivery.IsPaused(e.Key.Type, partition) {
		return nil, errNotRestored(q.Offset)
	}
	return nil, protocol.Errorf(protocol.AppCompacted, "the segment with offset %d was deleted or lost; the next one begins at %d",
		q.Offset, q.End)
}
