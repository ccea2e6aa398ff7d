package host

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/actors/codec"
)

func TestSampleShowsTheFieldsThatMigrateChanges(t *testing.T) {
	type item struct {
		Price int
		Note  string `json:",omitempty"`
	}
	type order struct {
		Total  float64
		Items  []item
		ByName map[string]*item
		First  item
	}
	for want, migrate := range map[string]func(*order){
		"":                         func(*order) {},
		"Total":                    func(o *order) { o.Total *= 100 },
		"Items[].Price":            func(o *order) { o.Items[0].Price *= 100 },
		"Items":                    func(o *order) { o.Items = append(o.Items, item{}) },
		"ByName":                   func(o *order) { o.ByName = nil },
		"ByName[].Note First.Note": func(o *order) { o.First.Note, o.ByName["Sample"].Note = "", "new" },
	} {
		for _, c := range []codec.Codec{codec.CBOR, codec.JSON} {
			d := &Type{Name: "order", State: reflect.TypeFor[order](), Codec: c, SchemaVersion: 1,
				Migrate: func(_ *Migration, state any) error { migrate(state.(*order)); return nil }}
			d.Init()
			x := d.trySample(0)
			if got := strings.Join(slices.Sorted(maps.Keys(x.changes)), " "); got != want || x.err != nil {
				t.Errorf("%s: got %q and %v, want %q", codec.Name(c), got, x.err, want)
			}
		}
	}
}
