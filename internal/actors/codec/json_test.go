package codec

import (
	"math"
	"reflect"
	"strings"
	"testing"
)

// A caller who can store a value that JSON cannot represent must not uncover hidden fields by that.
func TestValueWithoutJSONKeepsFieldsHidden(t *testing.T) {
	type login struct {
		Score    float64
		Password string `json:"-"`
	}
	secret := login{math.NaN(), "hunter2"}
	for _, c := range []struct {
		value any
		want  string
	}{
		{&struct{ Score float64 }{math.NaN()}, "{Score:NaN}"},
		{&secret, "not shown"},
		{&[]login{secret}, "not shown"},
		{&map[string]login{"a": secret}, "not shown"},
		{&map[login]int{secret: 1}, "not shown"},
		{&struct{ Any any }{secret}, "not shown"},
	} {
		got := string(Show(reflect.ValueOf(c.value)))
		if !strings.Contains(got, c.want) || strings.Contains(got, secret.Password) {
			t.Errorf("%T: got %s, want %q and no password", c.value, got, c.want)
		}
	}
}
