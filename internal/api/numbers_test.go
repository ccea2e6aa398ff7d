package api

import (
	"encoding/json"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/admin"
	"chainmail/engine/store"
	"chainmail/internal/actors/host"
)

// counts are the numbers of 64 bits in answers that measure or count something, by their names in
// JSON. Only callers of a counter can bring one of them, its sum, above 2^53.
var counts = strings.Fields(`adopted after age_ns applied_index archive_bytes as_of at before began bulk_bytes_in
	bulk_bytes_out busy_duration_ns bytes calls clock_offset_ns compaction_debt_bytes disk_bytes duration_ns ended_at
	ended_version every_ns failed first for_ns free_bytes from id lag last_contact_ns last_error_age_ns last_index
	left_ms len log_lag marked next offset p50_ns p99_ns raised_from raised_to rate receives_bytes refused_messages
	reserve_bytes restored resumed revision sends_bytes seq since skipped_entries snapshot started_at started_version step
	sum taken_keys term time_left_ns to token types uptime_ns version`)

// ids are the random numbers in answers. They come from store.NewIncarnation and store.NewStart.
var ids = []string{"incarnation", "nonce", "start"}

const large = 1<<53 + 1

var largeNumber = regexp.MustCompile(`"(\w+)":\[?9007199254740993`)

// Programs that keep only 53 bits of a number lose nothing of an answer, because each number is a
// count or an ID of that size.
func TestNumbersFit53Bits(t *testing.T) {
	for range 100 {
		for _, id := range []uint64{store.NewIncarnation(), store.NewStart()} {
			if id == 0 || id >= 1<<53 {
				t.Fatalf("got the ID %d, want one from 1 to 2^53-1", id)
			}
		}
	}
	answers := []reflect.Type{reflect.TypeFor[admin.Event](), reflect.TypeFor[Problem]()}
	for _, o := range routes {
		if o.answer != nil {
			answers = append(answers, o.answer)
		}
	}
	for _, all := range Signatures([]*host.Type{host.TypeOf(lock.Type), host.TypeOf(queue.Type)}) {
		for _, m := range all {
			answers = append(answers, m.Answer)
		}
	}
	numbers := map[string]bool{}
	for _, a := range answers {
		for _, x := range largeNumber.FindAllStringSubmatch(text(t, filled(a)), -1) {
			numbers[x[1]] = true
		}
	}
	for _, name := range ids {
		delete(numbers, name)
	}
	if got := slices.Sorted(maps.Keys(numbers)); !slices.Equal(got, counts) {
		t.Errorf("answers have the numbers\n%s\nbut these are known to be counts:\n%s\nDraw IDs of 53 bits.",
			strings.Join(got, " "), strings.Join(counts, " "))
	}
}

func text(t *testing.T, v any) string {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// filled returns a value of a type with a large number in each field that has 64 bits, and one
// element in each list and map.
func filled(t reflect.Type) any {
	v := reflect.New(t).Elem()
	fill(v)
	return v.Interface()
}

func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Uint64:
		v.SetUint(large)
	case reflect.Int64:
		v.SetInt(large)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Array:
		for i := range v.Len() {
			fill(v.Index(i))
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() != reflect.Uint8 {
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
			fill(v.Index(0))
		}
	case reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() && v.Type() != reflect.TypeFor[time.Time]() {
				fill(v.Field(i))
			}
		}
	}
}
