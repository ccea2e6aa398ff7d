package api

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"time"

	"chainmail/topic"
)

// maxKeptEventBytes is the largest buffer that a stream keeps for its next event. No account counts it.
const maxKeptEventBytes = 4 << 10

// topicEncoder encodes the server-sent events of one read of a topic. It writes what
// topic.Offsets.String and json.Marshal would, in 0.2 µs in place of 3. That halves the row outside/read/small.
type topicEncoder struct {
	partitions []int    // those that are read, sorted
	at         []uint64 // where to resume, by index in partitions
	isBackward bool

	time     time.Time // of the last event; all of a batch have the same
	timeJSON []byte
	id, text []byte
}

func newTopicEncoder(at topic.Offsets, isBackward bool) *topicEncoder {
	partitions := slices.Sorted(maps.Keys(at))
	offsets := mapSlice(partitions, func(n int) uint64 { return at[n] })
	return &topicEncoder{partitions: partitions, at: offsets, isBackward: isBackward}
}

// progressLines follow the ID in an event that has only a position. Firefox ignores an event without a line of data.
const progressLines = "event: " + progressEvent + "\ndata:\n\n"

// position returns an event whose ID has the offsets at which to resume.
func (t *topicEncoder) position() event {
	b := append(t.id[:0], "id: "...)
	for i, n := range t.partitions {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(strconv.AppendInt(b, int64(n), 10), ':')
		b = strconv.AppendUint(b, t.at[i], 10)
	}
	t.id = append(b, "\n"+progressLines...)
	return event{text: t.id, heartbeat: t.id}
}

// idLine returns the first line of the last position.
func (t *topicEncoder) idLine() []byte { return t.id[:len(t.id)-len(progressLines)] }

// encode moves the position past e, and returns e with that position as its ID.
func (t *topicEncoder) encode(e TopicEvent) event {
	i, _ := slices.BinarySearch(t.partitions, e.Partition)
	t.at[i] = e.Offset + 1
	if t.isBackward { // a backward read begins before its offset
		t.at[i] = e.Offset
	}
	out := t.position()
	out.text = append(append(t.text[:0], t.idLine()...), "data: "...)
	out.text = append(t.appendJSON(out.text, e), "\n\n"...)
	if cap(out.text) <= maxKeptEventBytes {
		t.text = out.text
	}
	return out
}

func (t *topicEncoder) appendJSON(b []byte, e TopicEvent) []byte {
	if e.Error != "" || !isPlainText(e.Key) {
		text, _ := json.Marshal(e) // cannot fail
		return append(b, text...)
	}
	if t.timeJSON == nil || !e.Time.Equal(t.time) {
		t.time = e.Time
		t.timeJSON, _ = e.Time.MarshalJSON() // cannot fail, because nanoseconds reach only the year 2262
	}
	b = strconv.AppendInt(append(b, `{"partition":`...), int64(e.Partition), 10)
	b = strconv.AppendUint(append(b, `,"offset":`...), e.Offset, 10)
	b = append(append(b, `,"time":`...), t.timeJSON...)
	b = append(append(b, `,"key":"`...), e.Key...)
	b = append(append(b, `","value":`...), e.Value...) // compact, because it comes from json.Marshal
	return append(b, '}')
}

// isPlainText reports whether s is ASCII that package json does not escape.
func isPlainText(s string) bool {
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' || c == '<' || c == '>' || c == '&' {
			return false
		}
	}
	return true
}
