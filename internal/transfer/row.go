package transfer

import (
	"strings"
	"unicode/utf8"

	"chainmail/internal/actors/host"
)

// Row is one line of an export: the state of a key, or an entry of one of its logs.
type Row struct {
	Key    string `json:"key,omitempty"`
	RawKey []byte `json:"key_base64,omitempty"` // takes the place of Key; see Name
	host.Portable

	// These follow the state of their key, in the order of their offsets.
	Log   string    `json:"log,omitempty"`
	Entry *RowEntry `json:"entry,omitempty"`
}

// ImportRow is a Row in an ImportRequest.
type ImportRow struct {
	Row
	Value []byte `json:"value_base64,omitempty"` // for the type kv, it may take the place of State
}

// RowEntry is the entry of a log in a Row.
type RowEntry struct {
	Name
	host.PortableEntry
}

func newRow(key string) Row {
	name := MakeName(key)
	return Row{Key: name.Key, RawKey: name.Raw}
}

// Name returns the name of the row's key.
func (r *Row) Name() Name { return Name{r.Key, r.RawKey} }

// Name carries the name of a key in JSON without loss, even if it is not valid UTF-8.
type Name struct {
	Key string `json:"key"`
	Raw []byte `json:"key_base64,omitempty"` // set only if the key is not valid UTF-8; Key then has U+FFFD for the invalid bytes
}

// MakeName returns the JSON form of a key.
func MakeName(key string) Name {
	if utf8.ValidString(key) {
		return Name{Key: key}
	}
	return Name{strings.ToValidUTF8(key, string(utf8.RuneError)), []byte(key)}
}

// String returns the original name of the key, including any bytes that are not valid UTF-8.
func (n Name) String() string {
	if n.Raw != nil {
		return string(n.Raw)
	}
	return n.Key
}
