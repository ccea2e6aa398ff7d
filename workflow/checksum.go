package workflow

import (
	"bytes"
	"encoding"
	"encoding/binary"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"hash/crc32"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"chainmail/actor"
)

// checksums summarizes the message of a Call or a Child, so that a replay can tell whether it would
// send the same. The map has a CRC-32 for each field of the message's type, by its path, such as
// "message.Items.Price". That covers the field in all elements of a slice or a map.
//
// One checksum of the encoded message would pause correct programs. A codec need not be
// deterministic, and a new program may add a field and set it.
type checksums map[string]uint32

// checksumBytes is the stored size of a checksum, together with the CRC-32 of its path.
const checksumBytes = 8

// checksumsOf returns the checksums of the message that v points to. It must have been decoded, so
// that it has no cycle, and only the fields that are sent.
func checksumsOf(v any) checksums {
	c := checksums{}
	c.addValue("message", reflect.ValueOf(v), map[reflect.Type]string{})
	return c
}

// encode returns the value of step.Checksums.
func (c checksums) encode() string {
	var b []byte
	for _, path := range slices.Sorted(maps.Keys(c)) {
		b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE([]byte(path)))
		b = binary.BigEndian.AppendUint32(b, c[path])
	}
	return string(b)
}

// changedField returns the path of a field that has another checksum in the encoded ones, or "". A
// field that only one side has is not compared.
func (c checksums) changedField(encoded string) string {
	recorded := map[uint32]uint32{}
	for b := range slices.Chunk([]byte(encoded), checksumBytes) {
		recorded[binary.BigEndian.Uint32(b)] = binary.BigEndian.Uint32(b[4:])
	}
	for _, path := range slices.Sorted(maps.Keys(c)) {
		if sum, ok := recorded[crc32.ChecksumIEEE([]byte(path))]; ok && sum != c[path] {
			return path
		}
	}
	return ""
}

// add adds data with its length, so that "a", "bc" differs from "ab", "c".
func (c checksums) add(path string, data []byte) {
	sum := crc32.Update(c[path], crc32.IEEETable, binary.BigEndian.AppendUint32(nil, uint32(len(data))))
	c[path] = crc32.Update(sum, crc32.IEEETable, data)
}

// addValue adds v and all that it contains. It ignores the width of a number, and whether a value
// is behind a pointer. enclosing has the paths of the structs that contain v.
func (c checksums) addValue(path string, v reflect.Value, enclosing map[reflect.Type]string) {
	switch kind := v.Kind(); {
	case kind == reflect.Invalid: // the target of a nil pointer or interface
		c.add(path, []byte("nil"))
	case kind == reflect.Pointer:
		c.addValue(path, v.Elem(), enclosing)
	case kind == reflect.Interface:
		if !v.IsNil() { // the cases of a protobuf oneof have no field in common
			c.add(path, []byte(typeName(v.Elem().Type())))
		}
		c.addValue(path, v.Elem(), enclosing)
	case kind == reflect.Struct:
		c.addStruct(path, v, enclosing)
	case kind == reflect.Map:
		c.addMap(path, v, enclosing)
	case kind == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
		c.add(path, v.Bytes())
	case kind == reflect.Slice || kind == reflect.Array:
		// All elements share one path, so without the length [[1], [2]] would equal [[1, 2]].
		c.add(path, strconv.AppendInt(nil, int64(v.Len()), 10))
		for i := range v.Len() {
			c.addValue(path, v.Index(i), enclosing)
		}
	case kind == reflect.String:
		c.add(path, []byte(v.String()))
	case kind == reflect.Bool:
		c.add(path, strconv.AppendBool(nil, v.Bool()))
	case v.CanInt():
		c.add(path, strconv.AppendInt(nil, v.Int(), 10))
	case v.CanUint():
		c.add(path, strconv.AppendUint(nil, v.Uint(), 10))
	case v.CanFloat():
		c.add(path, strconv.AppendFloat(nil, v.Float(), 'g', -1, 64))
	}
}

// protobufInternals are the unexported fields of each generated message. They hold none of its values.
var protobufInternals = []string{"state", "sizeCache", "unknownFields"}

func (c checksums) addStruct(path string, v reflect.Value, enclosing map[reflect.Type]string) {
	c.add(path, nil) // it differs from a nil pointer, whichever fields it has
	if outer, isRecursive := enclosing[v.Type()]; isRecursive {
		path = outer // so the type bounds the number of paths
	} else {
		enclosing[v.Type()] = path
		defer delete(enclosing, v.Type())
	}
	isProtobuf := reflect.PointerTo(v.Type()).Implements(reflect.TypeFor[proto.Message]())
	hasHiddenData := false
	for f, field := range v.Fields() {
		if f.IsExported() || f.Anonymous {
			c.addValue(path+"."+f.Name, field, enclosing)
		} else if !isProtobuf || !slices.Contains(protobufInternals, f.Name) {
			hasHiddenData = true
		}
	}
	// The encoding changes when a field is added, so it counts only if the fields are not enough.
	if !hasHiddenData || !v.CanInterface() {
		return
	}
	// Only its own methods can read a type such as time.Time. CBOR comes first, because it leaves
	// out the time zone, which may be that of the member.
	var data []byte
	switch p := pointerTo(v); p.(type) {
	case proto.Message:
		data, _ = actor.Protobuf.Marshal(p)
	case encoding.BinaryMarshaler, interface{ MarshalCBOR() ([]byte, error) }:
		data, _ = actor.CBOR.Marshal(p)
	case encoding.TextMarshaler, json.Marshaler, jsonv2.MarshalerTo:
		data, _ = actor.JSON.Marshal(p)
	default:
		return
	}
	c.add(path, data)
}

func (c checksums) addMap(path string, v reflect.Value, enclosing map[reflect.Type]string) {
	type entry struct {
		encodedKey []byte
		key, value reflect.Value
	}
	if !v.CanInterface() { // it is embedded and not exported, so it is not sent
		return
	}
	var entries []entry
	for key, value := range v.Seq2() {
		encodedKey, _ := actor.CBOR.Marshal(pointerTo(key))
		entries = append(entries, entry{encodedKey, key, value})
	}
	slices.SortFunc(entries, func(a, b entry) int { return bytes.Compare(a.encodedKey, b.encodedKey) })
	c.add(path, strconv.AppendInt(nil, int64(len(entries)), 10))
	for _, e := range entries {
		c.addValue(path+"[key]", e.key, enclosing)
		c.addValue(path, e.value, enclosing)
	}
}

// pointerTo returns a pointer to a copy of v.
func pointerTo(v reflect.Value) any {
	p := reflect.New(v.Type())
	p.Elem().Set(v)
	return p.Interface()
}

// typeName returns the name of t or of what it points to, without the package.
func typeName(t reflect.Type) string {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	// Stored checksums have the name from before json.RawMessage became an alias, in Go 1.27.
	if t == reflect.TypeFor[json.RawMessage]() {
		return "RawMessage"
	}
	return strings.ReplaceAll(t.Name(), "encoding/json/jsontext.Value", "encoding/json.RawMessage")
}
