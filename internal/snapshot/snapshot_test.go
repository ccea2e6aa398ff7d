package snapshot

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

var update = flag.Bool("update", false, "write the golden file again")

func key(name string, pages ...string) Key {
	k := Key{Name: name, Stamp: "1.2.3@a", Pages: map[string][]byte{}}
	for _, p := range pages {
		k.Pages[p] = []byte("data of " + p)
	}
	k.Sum = SumOf(k.Pages)
	return k
}

// sample has two types, one of them in two parts.
var sample = []*Part{
	{Type: "bank.account", More: true, Keys: []Key{key("a\xff", "Balance", "@remind/pay"), key("b", "Balance", "@req/000000000000")}},
	{Type: "bank.account", Keys: []Key{key("c")}},
	{Type: "kv", Keys: []Key{key("k", "v")}},
}

func write(t testing.TB, h Head, parts ...*Part) []byte {
	t.Helper()
	var b bytes.Buffer
	w, err := NewWriter(&b, h)
	for _, p := range parts {
		if err == nil {
			err = w.Write(p)
		}
	}
	if err == nil {
		err = w.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

var began = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func read(b []byte) (h Head, out []*Part, err error) {
	r, err := NewReader(bytes.NewReader(b))
	if err != nil {
		return h, nil, err
	}
	for {
		p, err := r.Next()
		if err == io.EOF {
			return r.Head, out, nil
		}
		if err != nil {
			return h, out, err
		}
		out = append(out, p)
	}
}

// A file of this version can be read by all later ones.
func TestGolden(t *testing.T) {
	h := Head{ID: "id", Began: began, Cluster: "prod", Version: 7, Members: []string{"a", "b"},
		Base: &Base{ID: "earlier", File: "monday.snap"}}
	path := filepath.Join("testdata", "version1.snap")
	if *update {
		if err := os.WriteFile(path, write(t, h, sample...), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	got, parts, err := read(b)
	if err != nil || !reflect.DeepEqual(got, h) || !reflect.DeepEqual(parts, sample) {
		t.Errorf("%+v %+v %v", got, parts, err)
	}
}

// A file that ends too early, or in which one bit has changed, is refused wherever that is.
func TestDamage(t *testing.T) {
	whole := write(t, Head{ID: "id", Began: began}, sample...)
	for n := range whole {
		if _, _, err := read(whole[:n]); !errors.Is(err, ErrShort) {
			t.Fatalf("with %d of %d bytes: %v", n, len(whole), err)
		}
		b := bytes.Clone(whole)
		b[n] ^= 1 << (n % 8)
		if _, _, err := read(b); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrShort) && !errors.Is(err, ErrVersion) {
			t.Fatalf("with another byte %d: %v", n, err)
		}
	}
	for want, b := range map[error][]byte{
		ErrVersion: append([]byte("chainmail snapshot 2\n"), whole[len(magic+version):]...),
		ErrDamaged: append(bytes.Clone(whole), 0),
	} {
		if _, _, err := read(b); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
}

// Parts that are missing or in another order are noticed, although each one is sound.
func TestOrderOfParts(t *testing.T) {
	for _, parts := range [][]*Part{
		{sample[0], sample[2]}, {sample[1], sample[0], sample[1]}, {sample[2], sample[1]}, {sample[0]}, {sample[2], sample[2]},
		{{Type: "kv", Keys: []Key{key("b"), key("a")}}},
	} {
		if _, _, err := read(write(t, Head{}, parts...)); !errors.Is(err, ErrDamaged) {
			t.Errorf("%v: %v", parts, err)
		}
	}
}

// save writes a file with the keys of a model. It leaves out the pages of those that the base has.
func save(t *testing.T, dir, file string, now, base map[string]string, on *Base) {
	t.Helper()
	p := &Part{Type: "t"}
	for i := range 100 {
		name := fmt.Sprintf("k%02d", i)
		if v, ok := now[name]; ok {
			k := key(name, v)
			if on != nil && base[name] == v {
				k.Pages = nil
			}
			p.Keys = append(p.Keys, k)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, file), write(t, Head{ID: file, Base: on}, p), 0o600); err != nil {
		t.Fatal(err)
	}
}

// A chain of snapshots has the state of the last one, whatever was written and deleted between them.
func TestChain(t *testing.T) {
	dir, r := t.TempDir(), rand.New(rand.NewPCG(1, 2))
	now := map[string]string{}
	var on *Base
	last := ""
	for n := range 6 {
		before := map[string]string{}
		for k, v := range now {
			before[k] = v
		}
		for range 40 {
			k := fmt.Sprintf("k%02d", r.IntN(100))
			now[k] = fmt.Sprint(n)
			if r.IntN(3) == 0 {
				delete(now, k)
			}
		}
		last = fmt.Sprint(n, ".snap")
		save(t, dir, last, now, before, on)
		on = &Base{ID: last, File: last}
	}
	all := func() (map[string]string, error) {
		c, err := Open(filepath.Join(dir, last))
		if err != nil {
			return nil, err
		}
		defer c.Close()
		got := map[string]string{}
		for {
			_, k, err := c.Next()
			if err == io.EOF {
				return got, nil
			}
			if err != nil {
				return nil, err
			}
			for page := range k.Pages {
				got[k.Name] = page
			}
		}
	}
	if got, err := all(); err != nil || !reflect.DeepEqual(got, now) {
		t.Errorf("%v, want %v; %v", got, now, err)
	}
	other := map[string]string{"k00": "x"}
	save(t, dir, "3.snap", other, nil, nil) // the same id, but other keys
	if _, err := all(); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "3.snap") {
		t.Errorf("with another file in the chain: %v", err)
	}
	if err := os.Remove(filepath.Join(dir, "3.snap")); err != nil {
		t.Fatal(err)
	}
	if _, err := all(); !errors.Is(err, os.ErrNotExist) || !strings.Contains(err.Error(), "only what changed since 3.snap") {
		t.Errorf("without a file of the chain: %v", err)
	}
	if err := os.Rename(filepath.Join(dir, last), filepath.Join(dir, "4.snap")); err != nil { // it names 4.snap as its base
		t.Fatal(err)
	}
	last = "4.snap"
	if _, err := all(); err == nil || !strings.Contains(err.Error(), "4.snap is the snapshot 5.snap, and 4.snap is needed") {
		t.Errorf("with a file that names itself: %v", err)
	}
}

func FuzzRead(f *testing.F) {
	f.Add(write(f, Head{ID: "id"}, sample...))
	f.Fuzz(func(t *testing.T, b []byte) {
		if h, parts, err := read(b); err == nil {
			if _, again, err := read(write(t, h, parts...)); err != nil || !reflect.DeepEqual(parts, again) {
				t.Errorf("%v is read as %v, %v", parts, again, err)
			}
		}
	})
}

// FuzzPart reads parts without checksums, as members get them.
func FuzzPart(f *testing.F) {
	for _, p := range sample {
		b, err := p.Append(nil)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := ParsePart(b)
		if err != nil {
			return
		}
		if b, err = p.Append(nil); err != nil {
			t.Fatal(err)
		}
		if again, err := ParsePart(b); err != nil || !reflect.DeepEqual(p, again) {
			t.Errorf("%v is read as %v, %v", p, again, err)
		}
	})
}
