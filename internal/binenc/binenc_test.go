package binenc

import "testing"

func TestCutAnywhere(t *testing.T) {
	all := Append(Append(AppendNumber(AppendNumber([]byte{7}, 300), 1), "name"), []byte("data"))
	if want := "\x07\xac\x02\x01\x04name\x04data"; string(all) != want {
		t.Fatalf("got %q, want %q", all, want)
	}
	for n := range len(all) + 1 {
		r := NewReader(all[:n])
		b, number, pages := r.Byte(), r.Number(), r.Pages()
		right := b == 7 && number == 300 && string(pages["name"]) == "data"
		if whole := n == len(all); r.Bad() == whole || right != whole || r.More() {
			t.Errorf("%d of %d bytes: read %d, %d and %q; bad is %v", n, len(all), b, number, pages, r.Bad())
		}
	}
}
