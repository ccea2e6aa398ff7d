package api

import (
	"bytes"
	"compress/flate"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/binenc"
	"chainmail/internal/budget"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
)

// wide takes 1 KiB, for which {} stands.
type wide struct{ Numbers [128]int }

type order struct {
	Lines  []wide
	ByName map[string]*wide
}

type shelf struct {
	Orders actor.List[wide]
	Lines  []wide
}

func repeated(element string, n int) string {
	return "[" + strings.Repeat(element+",", n-1) + element + "]"
}

// postPacked sends a body in gzip, and returns the answer and the bytes that the whole process has allocated meanwhile.
func postPacked(h http.Handler, path, body string) (w *httptest.ResponseRecorder, allocated int) {
	w = httptest.NewRecorder()
	r := httptest.NewRequest(http.MethodPost, "http://localhost"+path, bytes.NewReader(compress([]byte(body))))
	r.Header.Set(encodingHeader, gzipEncoding)
	return w, testenv.AllocatedBytes(func() { h.ServeHTTP(w, r) })
}

func TestCountIsCheckedBeforeElementsAreAllocated(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.SkipIfRace(t)
	const n, pages = 100_000, 500_000 // 100 MiB of wide, and more pages than a key has room for
	shelves, orders := actor.NewType("shelf", actor.Options[shelf]{}), topic.New[order]("orders", topic.Options{Partitions: 1})
	actor.Handle(shelves, "add", func(_ context.Context, _ *shelf, o order) (int, error) { return len(o.Lines), nil })
	var names []string
	for i := range n {
		names = append(names, fmt.Sprintf(`"%d":{}`, i))
	}
	var emptyPages []byte
	for i := range pages {
		emptyPages = append(emptyPages, 4, '/', byte(i>>16), byte(i>>8), byte(i), 0)
	}
	restoreOf := func(count uint64, encodedPages []byte) string {
		var packed bytes.Buffer
		w, _ := flate.NewWriter(&packed, flate.BestSpeed)
		w.Write(append(binenc.AppendNumber([]byte("\x02kv\x01k"), count), encodedPages...))
		w.Close()
		text, _ := json.Marshal(RestoreRequest{Keys: packed.Bytes()})
		return string(text)
	}
	lines := `{"Lines":` + repeated("{}", n) + `}`
	rowOf := func(fields string) string { return `{"rows":[{"key":"k",` + fields + `}]}` }
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{shelves, orders}})
		s := NewServer(c.Node(0), Options{})
		const tooLarge = "bytes of memory"
		for _, x := range []struct {
			path, body, want string
			maxMiB           int
		}{
			{"/v1/import/kv", `{"rows":` + repeated("{}", n) + `}`, "contains 100000 rows; send at most 1024", 8},
			{"/v1/import/shelf", rowOf(`"state":` + lines), tooLarge, 16},
			{"/v1/import/shelf", rowOf(`"state":{"Orders":` + repeated("{}", n) + `}`), "no member allows", 160},
			{"/v1/import/shelf", rowOf(`"state":{},"raw":{"Other":"` + base64.StdEncoding.EncodeToString(emptyPages) + `"}`), "no member allows", 48},
			{"/v1/actors/shelf/k/add", lines, tooLarge, 8},
			{"/v1/actors/shelf/k/add", `{"ByName":{` + strings.Join(names, ",") + `}}`, tooLarge, 16},
			{"/v1/topics/orders/publish", repeated(`{"value":{"Lines":`+repeated("{}", 1000)+`}}`, n/1000), tooLarge, 8},
			{"/v1/snapshot", restoreOf(pages, emptyPages), "500000 pages", 24},
			{"/v1/snapshot", restoreOf(1, binenc.Append([]byte("\x01v"), make([]byte, 30<<20))), "cannot be decompressed", 32},
		} {
			w, allocated := postPacked(s, x.path, x.body)
			if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), x.want) || allocated > x.maxMiB<<20 {
				t.Errorf("%s %.40s: got %d %.300s after %d MiB, want 400 with %q within %d MiB",
					x.path, x.body, w.Code, w.Body, allocated>>20, x.want, x.maxMiB)
			}
		}
		if w, _ := postPacked(s, "/v1/actors/shelf/k/add", `{"Lines":`+repeated("{}", 1000)+`}`); w.Body.String() != "1000\n" {
			t.Errorf("a message within the limit: got %d %s, want 1000", w.Code, w.Body)
		}

		// A Go client sends the stored encoding.
		emptyMaps, _ := actor.CBOR.Marshal(map[string]any{"Lines": make([]struct{}, n)})
		records, _ := actor.CBOR.Marshal([]any{map[string]any{"value": map[string]any{"Lines": make([]struct{}, n)}}})
		client := c.Client()
		for _, q := range []rpc.Request{{Type: "shelf", Key: "k", Method: "add", Body: emptyMaps}, {Type: "orders", Key: "0", Method: "publish", Body: records}} {
			var err error
			allocated := testenv.AllocatedBytes(func() { _, err = client.Invoke(t.Context(), q) })
			if !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), tooLarge) || allocated > 8<<20 {
				t.Errorf("%s from a client: got %v after %d MiB, want a refusal within 8 MiB", q.Method, err, allocated>>20)
			}
		}
	})
}

func TestApplicationsRouteChecksCounts(t *testing.T) {
	w := httptest.NewRecorder()
	r := httptest.NewRequest(http.MethodPost, "http://localhost/", strings.NewReader(repeated("{}", 100_000)))
	ServeJSON(w, r, func(_ *http.Request, lines []wide) (int, error) { return len(lines), nil })
	if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "bytes of memory") {
		t.Errorf("got %d %s, want 400 for the memory", w.Code, w.Body)
	}
}

// A short text is no small body if it decodes to much.
func TestMessageIsChargedByItsType(t *testing.T) {
	shelves := actor.NewType("shelf", actor.Options[shelf]{})
	var s *Server
	actor.Query(shelves, "used", func(context.Context, *shelf, []wide) (int, error) { return s.long.budget.HTTPRequests.Used(), nil })
	testenv.VirtualTime(t, func(t *testing.T) {
		s = NewServer(chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{shelves}}).Node(0), Options{})
		w, _ := postPacked(s, "/v1/actors/shelf/k/used", repeated("{}", 1000))
		if during, _ := strconv.Atoi(strings.TrimSpace(w.Body.String())); during < 1000<<10 || s.long.budget.HTTPRequests.Used() != 0 {
			t.Errorf("got %s during the call and %d afterwards, want 1,000 KiB and 0", w.Body, s.long.budget.HTTPRequests.Used())
		}
	})
}

// Short requests that expand wait for memory, so that they do not add up.
func TestExpandingRequestIsCharged(t *testing.T) {
	const n = 200
	shelves := actor.NewType("shelf", actor.Options[shelf]{})
	actor.Handle(shelves, "add", func(_ context.Context, _ *shelf, o order) (int, error) { return len(o.Lines), nil })
	pages := map[string][]byte{}
	var packed []byte
	for i := range n {
		pages[strconv.Itoa(i)] = nil
		packed = binenc.Append(binenc.Append(packed, "/"+strconv.Itoa(i)), "")
	}
	restoreOf := func(pages map[string][]byte) string {
		text, _ := json.Marshal(RestoreRequest{Keys: snapshot.Pack([]snapshot.Key{{Type: "kv", Key: "k", Pages: pages}}), DryRun: true})
		return string(text)
	}
	rowOf := func(fields string) string { return `{"dry_run":true,"rows":[{"key":"k",` + fields + `}]}` }
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{shelves}})
		s := NewServer(c.Node(0), Options{})
		b := s.long.budget
		for _, x := range []struct{ path, body string }{
			{"/v1/snapshot", restoreOf(map[string][]byte{"v": make([]byte, 1<<20)})},
			{"/v1/snapshot", restoreOf(pages)},
			{"/v1/import/shelf", rowOf(`"state":{"Lines":` + repeated("{}", 100) + `}`)},
			{"/v1/import/shelf", rowOf(`"state":{"Orders":` + repeated("{}", 100) + `}`)},
			{"/v1/import/shelf", rowOf(`"state":{},"raw":{"Other":"` + base64.StdEncoding.EncodeToString(packed) + `"}`)},
		} {
			full := b.HTTPRequests.Limit()
			b.HTTPRequests.Charge(full)
			if w, _ := postPacked(s, x.path, x.body); w.Code != http.StatusTooManyRequests || len(x.body) > budget.SmallBytes/2 {
				t.Errorf("%.60s with %d bytes: got %d %s from a full account, want 429", x.body, len(x.body), w.Code, w.Body)
			}
			b.HTTPRequests.Release(full)
			if w, _ := postPacked(s, x.path, x.body); w.Code != http.StatusOK || b.HTTPRequests.Used() != 0 {
				t.Errorf("%.60s: got %d %s, and %d bytes are left; want 200 and 0", x.body, w.Code, w.Body, b.HTTPRequests.Used())
			}
		}

		body, _ := actor.CBOR.Marshal(map[string]any{"Lines": make([]struct{}, 1000)})
		client, q := c.Client(), rpc.Request{Type: "shelf", Key: "k", Method: "add", Body: body}
		full := b.Messages.Limit()
		b.Messages.Charge(full)
		if _, err := client.Invoke(t.Context(), q); !errors.Is(err, rpc.ErrOverloaded) {
			t.Errorf("a client's call: got %v from a full account, want %v", err, rpc.ErrOverloaded)
		}
		b.Messages.Release(full)
		if _, err := client.Invoke(t.Context(), q); err != nil || b.Messages.Used() != 0 {
			t.Errorf("a client's call: got %v, and %d bytes are left; want nil and 0", err, b.Messages.Used())
		}
	})
}

// The stored form of these rows is too large to hold at once.
func TestImportOfExpandingRowsStoresAllOrNone(t *testing.T) {
	type note struct{ Text padded }
	notes := actor.NewType("note", actor.Options[note]{})
	var rows []string
	for i := range 40 {
		rows = append(rows, fmt.Sprintf(`{"key":"%d","state":{"Text":%d}}`, i, 1<<20))
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{notes}})
		s := NewServer(c.Node(0), Options{})
		for _, x := range []struct {
			last string
			want int
		}{{`,{"key":"bad","state":1}`, 0}, {"", len(rows)}} {
			w, _ := postPacked(s, "/v1/import/note", `{"rows":[`+strings.Join(rows, ",")+x.last+`]}`)
			got := 0
			for _, err := range notes.List(t.Context(), c, "") {
				if err == nil {
					got++
				}
			}
			if got != x.want {
				t.Errorf("got %d keys after %d %s, want %d", got, w.Code, w.Body, x.want)
			}
		}
	})
}

// padded has its length as its JSON.
type padded []byte

func (p *padded) UnmarshalJSON(text []byte) error {
	n, err := strconv.Atoi(string(text))
	*p = make([]byte, n)
	return err
}

func TestBadEncodingIsNamed(t *testing.T) {
	plain := []byte(kvBody(5000))
	packed := compress(plain)
	flipped := func(at int) []byte {
		b := bytes.Clone(packed)
		b[at] ^= 1
		return b
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		s, _ := uploadServer(t, 1<<20)
		for _, x := range []struct {
			coding string
			body   []byte
			status int
			want   string
		}{
			{"gzip", packed, http.StatusOK, "stamp"},
			{"gzip", plain, http.StatusOK, "stamp"}, // after a middleware
			{"identity", plain, http.StatusOK, "stamp"},
			{"gzip", packed[:5], http.StatusBadRequest, "gzip body is cut off"},
			{"gzip", packed[:len(packed)/2], http.StatusBadRequest, "gzip body is cut off"},
			{"gzip", packed[:len(packed)-1], http.StatusBadRequest, "gzip body is cut off"},
			{"gzip", flipped(len(packed) - 8), http.StatusBadRequest, "invalid checksum"},
			{"gzip", flipped(len(packed) / 2), http.StatusBadRequest, "gzip body is"},
			{"GZIP", packed, http.StatusOK, "stamp"},
			{"x-gzip", packed, http.StatusOK, "stamp"},
			{"deflate", packed, http.StatusUnsupportedMediaType, "deflate"},
			{"gzip, gzip", compress(packed), http.StatusUnsupportedMediaType, "not supported"},
		} {
			w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "http://localhost/v1/actors/kv/k/put", bytes.NewReader(x.body))
			r.Header.Set(encodingHeader, x.coding)
			if s.ServeHTTP(w, r); w.Code != x.status || !strings.Contains(w.Body.String(), x.want) {
				t.Errorf("%s with %d bytes: got %d %s, want %d with %q", x.coding, len(x.body), w.Code, w.Body, x.status, x.want)
			}
		}
	})
}
