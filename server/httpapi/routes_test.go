package httpapi_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/api"
	"chainmail/internal/budget"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
	"chainmail/workflow"
)

func TestMethod(t *testing.T) {
	_, node := shop(t, "/chainmail")
	mux := http.NewServeMux()
	mux.Handle("POST /guests/{key}", httpapi.Method(node, come))
	for _, x := range []struct {
		body, idempotencyKey string
		status               int
		want                 string
	}{
		{`{"times": 2}`, "first", 200, "2"},
		{`{"times": 2}`, "first", 200, "2"},
		{`{"times": 3}`, "first", 409, "key-reused"},
		{`{"times": 3}`, "", 200, "5"},
		{``, "", 400, "is missing"},
		{`{"times": 101}`, "", 422, `"error_code":1`},
		{`{"tmies": 1}`, "", 400, "tmies"},
		{`{"times": 1}` + strings.Repeat(" ", 2<<20), "", 200, "6"}, // a message may be larger than the body for JSON
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/guests/ada", strings.NewReader(x.body))
		if x.idempotencyKey != "" {
			r.Header.Set("Idempotency-Key", x.idempotencyKey)
		}
		if mux.ServeHTTP(w, r); w.Code != x.status || !strings.Contains(w.Body.String(), x.want) {
			t.Errorf("%.20q: got %d %s, want %d with %s", x.body, w.Code, w.Body, x.status, x.want)
		}
	}
}

func TestJSONRefusesOtherOriginsAndBadResults(t *testing.T) {
	h := httpapi.JSON(func(*http.Request, struct{}) (float64, error) { return math.NaN(), nil })
	for site, want := range map[string]int{"cross-site": 403, "same-origin": 500} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", nil)
		r.Header.Set("Sec-Fetch-Site", site)
		if h.ServeHTTP(w, r); w.Code != want {
			t.Errorf("%s: got %d %s, want %d", site, w.Code, w.Body, want)
		}
	}
}

func TestError(t *testing.T) {
	for err, want := range map[error]int{
		&rpc.Error{Class: rpc.ErrUnknownOutcome, Cause: rpc.ErrClosed}:         504,
		&rpc.Error{Class: rpc.ErrUnavailable, Cause: context.DeadlineExceeded}: 503,
		&workflow.Error{Of: "run order/1", Text: "declined"}:                   422,
		fmt.Errorf("wait for run order/1: %w", context.DeadlineExceeded):       504,
		fmt.Errorf("no such page: %w", rpc.ErrNotFound):                        404,
		errors.New("a mistake"): 500,
		errors.Join(rpc.ErrUnknownOutcome, &rpc.HandlerError{HTTPStatus: 402}): 504,
		&rpc.HandlerError{HTTPStatus: 200}:                                     422,
	} {
		w := httptest.NewRecorder()
		if httpapi.Error(w, err); w.Code != want || strings.Contains(w.Body.String(), "hint") {
			t.Errorf("%v: got %d %s, want %d without a hint", err, w.Code, w.Body, want)
		}
	}
}

// Behind middleware that decompresses it, a body is longer than the request announces.
func TestJSONLimitsBodyLongerThanAnnounced(t *testing.T) {
	h := httpapi.JSON(func(*http.Request, string) (bool, error) { return true, nil })
	body := strings.NewReader(`"` + strings.Repeat("x", 1<<20) + `"`)
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, "/", body)
	r.ContentLength = 1 << 10
	if h.ServeHTTP(w, r); w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "exceeds 1048576 bytes") {
		t.Errorf("got %d %s, want 400 and the limit", w.Code, w.Body)
	}
}

// Callers that withhold the ends of large bodies cannot fill the memory, whatever they announce.
func TestJSONLimitsAllBodiesTogether(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, announced := range []int64{1 << 20, 1 << 19, 1 << 10, -1} {
		t.Run(fmt.Sprint(announced), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) { testBodiesTogether(t, announced) })
		})
	}
}

func testBodiesTogether(t *testing.T, announced int64) {
	h := httpapi.JSON(func(*http.Request, string) (bool, error) { return true, nil })
	spaces := strings.Repeat(" ", 1<<20-16)
	send := func(body io.Reader) int {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, "/", body)
		r.ContentLength = announced
		h.ServeHTTP(w, r)
		return w.Code
	}
	var slow sync.WaitGroup
	var bodies []io.Closer
	for range 33 { // the last one exceeds the limit
		r, w := io.Pipe()
		bodies = append(bodies, w)
		slow.Go(func() { send(r); r.Close() })
		io.WriteString(w, spaces)
		synctest.Wait() // until the handler has counted the bytes
	}
	if got := send(strings.NewReader(spaces + `""`)); got != http.StatusTooManyRequests {
		t.Errorf("beside 32 MiB of bodies: got the status %d, want 429", got)
	}
	small := httptest.NewRecorder()
	if h.ServeHTTP(small, httptest.NewRequest(http.MethodPut, "/", strings.NewReader(`""`))); small.Code != http.StatusOK {
		t.Errorf("a small body beside them: got the status %d, want 200", small.Code)
	}
	for _, w := range bodies {
		w.Close()
	}
	slow.Wait()
	if got := send(strings.NewReader(spaces + `""`)); got != http.StatusOK {
		t.Errorf("after these requests: got the status %d, want 200", got)
	}
}

func TestFullMemberLeavesOtherRoutesTheirMemory(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 2, Replicas: 1, Types: []actor.Registered{guestType}})
		full := api.BudgetOf(c.Node(0))
		full.ApplicationRequests.Charge(full.ApplicationRequests.Limit())
		anyMember := httpapi.JSON(func(*http.Request, actor.None) (int, error) { return 0, nil })
		mux := http.NewServeMux()
		mux.Handle("/full/{key}", httpapi.Method(c.Node(0), come))
		mux.Handle("/other/{key}", httpapi.Method(c.Node(1), come))
		mux.Handle("/process/{key}", anyMember)
		mux.HandleFunc("/agent/{key}", func(w http.ResponseWriter, r *http.Request) {
			anyMember.ServeHTTP(w, r.WithContext(api.WithBudget(r.Context(), full)))
		})
		body := "{}" + strings.Repeat(" ", budget.SmallBytes)
		for path, want := range map[string]int{
			"/full/eve": http.StatusTooManyRequests, "/agent/eve": http.StatusTooManyRequests,
			"/other/eve": http.StatusOK, "/process/eve": http.StatusOK,
		} {
			if w, text := send(t, mux, "POST", path, "", body); w.Code != want {
				t.Errorf("%s: got %d %s, want %d", path, w.Code, text, want)
			}
		}
	})
}
