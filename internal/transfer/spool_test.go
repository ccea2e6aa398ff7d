package transfer

import (
	"bytes"
	"iter"
	"strconv"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

func TestSpoolBeyondMemory(t *testing.T) {
	list := make([]Record, blockBytes/entryBytes<<partitionBits) // about half of the partitions fill a block
	for i := range list {
		list[i] = Record{Line: i + 1, Key: strconv.Itoa(i), Value: bytes.Repeat([]byte{byte(i)}, 50)}
	}
	spool, err := NewSpool(each(list), "f", func(int) {})
	if err != nil {
		t.Fatal(err)
	}
	defer spool.Close()
	n := 0
	for row, err := range spool.Rows() {
		if want := list[n]; err != nil || row.Line != want.Line || row.Key != want.Key || !bytes.Equal(row.Value, want.Value) {
			t.Fatalf("row %d: got line %d, key %q, %v", n, row.Line, row.Key, err)
		}
		n++
	}
	if n != len(list) {
		t.Errorf("got %d rows, want %d", n, len(list))
	}
	var last ring.Token
	lines := map[int]bool{}
	for row, err := range spool.rowsByToken("t") {
		token := protocol.Key{Type: "t", Name: row.Key}.Token()
		if err != nil || token < last || !bytes.Equal(row.Value, list[row.Line-1].Value) {
			t.Fatalf("by token: got line %d with token %v after %v, %v", row.Line, token, last, err)
		}
		last = token
		lines[row.Line] = true
	}
	if len(lines) != len(list) {
		t.Errorf("by token: got %d rows, want %d", len(lines), len(list))
	}
	for i := range 100 {
		list = append(list, Record{Line: len(list) + 1, Key: strconv.Itoa(1450 + i)})
	}
	_, err = NewSpool(each(list), "f", func(int) {})
	if err == nil || !strings.Contains(err.Error(), `f:65537: key "1450" is already in line 1451`) {
		t.Errorf("with duplicates: got %v, want the first", err)
	}
}

func each(list []Record) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		for _, r := range list {
			if !yield(r, nil) {
				return
			}
		}
	}
}
