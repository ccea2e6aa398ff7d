package api

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strconv"
	"time"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/schema"
	"chainmail/internal/batch"
	"chainmail/internal/budget"
	"chainmail/internal/textio"
	"chainmail/internal/transfer"
)

// reply sends v as a JSON response, with memory of b.
func reply(b *budget.Budget, w http.ResponseWriter, r *http.Request, status int, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return sendBody(b, w, r, status, jsonMedia, append(body, '\n'))
}

// respond calls f with the request's timeout, and sends its result as the JSON response, with the
// given status. If f fails, it sends nothing and returns the error.
func respond[T any](
	b *budget.Budget, w http.ResponseWriter, r *http.Request, status int, f func(context.Context) (T, error),
) error {
	ctx, done, err := requestContext(r)
	if err != nil {
		return err
	}
	defer done()
	out, err := f(ctx)
	if err != nil {
		return err
	}
	if _, isPending := any(out).(noAnswerYet); isPending {
		return reply(b, w, r, http.StatusAccepted, out)
	}
	return reply(b, w, r, status, out)
}

// readBody parses a JSON body. Unknown fields are an error. So is a missing body, unless v has no
// fields; see schema.CheckPresent.
func readBody(r *http.Request, v any) error { return readBodyAs(r, v, reflect.TypeOf(v).Elem()) }

// readBodyAs parses a JSON request body into v, and rejects unknown fields. Its error messages
// describe the expected body by the type in the last argument, which may differ from that of v.
func readBodyAs(r *http.Request, v any, shown reflect.Type) error {
	counter := &valueCounter{Reader: textio.NewReader(r.Body, "")}
	d := codec.NewJSONReader(counter)
	if body, ok := r.Body.(*meteredBody); ok {
		d.Admit = func(text []byte) error {
			size := measure(text, counter.Values, reflect.TypeOf(v).Elem())
			if _, isImport := v.(*transfer.ImportRequest); isImport && size.Structs > batch.MaxKeys {
				return problem("bad-request", "the request contains %d rows; send at most %d",
					size.Structs, batch.MaxKeys)
			}
			return body.admit(text, counter.Values, size)
		}
	}
	err := decodePresent(d, v, shown)
	hasValue := err == nil
	if hasValue { // the end of the body can fail in the same ways as its value
		if _, err = d.Token(); errors.Is(err, io.EOF) {
			return nil
		}
	}
	var big *http.MaxBytesError
	var refusal *Problem
	switch {
	case errors.As(err, &refusal):
		return refusal
	case errors.Is(err, errBodyBudget):
		return problem("overloaded", "%v", err)
	case errors.Is(err, errBodyValues):
		return problem("bad-request", "%v", err)
	case errors.Is(err, os.ErrDeadlineExceeded):
		return problem("bad-request", "the body has not arrived in time; nothing has run, so send the request again")
	case errors.As(err, &big):
		return problem("bad-request", "the body exceeds %d bytes", big.Limit)
	case hasValue:
		return problem("bad-request", "the body contains more text after its JSON object")
	}
	// The text may quote a value, and no budget counts an error response.
	return problem("bad-request", "the body is not valid JSON for this request: %.2000v", schema.Explain(err, shown))
}

// decodePresent decodes the next JSON value into v, and fails if that would leave a t without a
// value. It makes no copy of the text, which may be large.
func decodePresent(d codec.JSONReader, v any, t reflect.Type) error {
	indirect := reflect.New(reflect.TypeOf(v)) // null sets the pointer in it to nil
	indirect.Elem().Set(reflect.ValueOf(v))
	err := d.Decode(indirect.Interface())
	switch {
	case errors.Is(err, io.EOF):
		return schema.CheckPresent(nil, t)
	case err == nil && indirect.Elem().IsNil():
		null := []byte("null")
		return cmp.Or(schema.CheckPresent(null, t), json.Unmarshal(null, v))
	}
	return err
}

// requestContext returns the request's context with the timeout from ?timeout=, which defaults to 5
// s.
func requestContext(r *http.Request) (context.Context, context.CancelFunc, error) {
	d, err := durationParam(r, "timeout", defaultTimeout)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), d)
	return ctx, cancel, nil
}

// durationParam parses the named query parameter as a duration, capped at MaxWait. It
// returns fallback if the parameter is absent.
func durationParam(r *http.Request, name string, fallback time.Duration) (time.Duration, error) {
	d, err := uncappedDurationParam(r, name, fallback)
	return min(d, MaxWait), err
}

func uncappedDurationParam(r *http.Request, name string, fallback time.Duration) (time.Duration, error) {
	value := r.URL.Query().Get(name)
	if value == "" {
		return fallback, nil
	}
	d, err := textio.ParseDuration(value)
	if err != nil || d <= 0 {
		return 0, problem("bad-request", "%s=%q is not a positive duration", name, value)
	}
	return d, nil
}

// validateQuery checks the query parameters of r against the route's declaration. It rejects
// unknown, repeated and wrongly typed ones. An empty value stands for the default. Client adds a
// timeout to each request, so all routes except streams accept one.
func (to route) validateQuery(r *http.Request) error {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return problem("bad-request", "the query is malformed: %v; percent-encode its values", err)
	}
	for name, values := range query {
		i := slices.IndexFunc(to.query, func(p parameter) bool { return p.name == name })
		text := values[0]
		_, notInteger := strconv.ParseUint(text, 10, 64)
		switch {
		case i < 0 && (name != timeoutParameter.name || to.media == "text/event-stream"):
			return problem("bad-request", "%s has no parameter %.64q; it takes %q", requestLine(r), name,
				mapSlice(to.query, func(p parameter) string { return p.name }))
		case len(values) > 1:
			return problem("bad-request", "parameter %q is given %d times; give it once", name, len(values))
		case i < 0 || text == "":
		case to.query[i].kind == "boolean" && text != "true" && text != "false":
			return problem("bad-request", "%s=%.64q is neither true nor false", name, text)
		case to.query[i].kind == "integer" && notInteger != nil:
			return problem("bad-request", "%s=%.64q is not a number", name, text)
		}
	}
	return nil
}

// boolParam returns the named query parameter as a boolean, or fallback if it is absent.
// validateQuery has already rejected malformed values.
func boolParam(r *http.Request, name string, fallback bool) bool {
	if b, err := strconv.ParseBool(r.URL.Query().Get(name)); err == nil {
		return b
	}
	return fallback
}

// uintParam returns the named query parameter as an unsigned integer, or fallback if it is absent.
func uintParam(r *http.Request, name string, fallback uint64) uint64 {
	if n, err := strconv.ParseUint(r.URL.Query().Get(name), 10, 64); err == nil {
		return n
	}
	return fallback
}

// encodeCursor encodes a pagination cursor in base64, for the JSON field "next" of a listing. A
// cursor contains a key, and JSON would replace the bytes of that key that are not UTF-8.
func encodeCursor(cursor string) string { return base64.RawURLEncoding.EncodeToString([]byte(cursor)) }

// cursorParam returns the decoded pagination cursor from ?after=, at which a listing continues.
func cursorParam(r *http.Request) (string, error) {
	cursor, err := base64.RawURLEncoding.DecodeString(r.URL.Query().Get("after"))
	if err != nil {
		return "", problem("bad-request", `invalid "after" cursor; pass the "next" value of the previous page`)
	}
	return string(cursor), nil
}

// limitParam returns the page size of a listing from ?limit=, clamped to the allowed range.
func limitParam(r *http.Request) int {
	const defaultLimit = 100
	return int(min(max(uintParam(r, "limit", defaultLimit), 1), calls.MaxListItems))
}

// mapSlice returns the results of applying f to each element of list. A nil list stays nil, which is
// null in JSON.
func mapSlice[A, B any](list []A, f func(A) B) []B {
	if list == nil {
		return nil
	}
	out := make([]B, len(list))
	for i, a := range list {
		out[i] = f(a)
	}
	return out
}

// typeAndKeyParams returns the query parameters that name a key.
func typeAndKeyParams(r *http.Request) (typ, key string, _ error) {
	q := r.URL.Query()
	if q.Get("type") == "" || q.Get("key") == "" {
		return "", "", problem("bad-request", `the "type" and "key" parameters are required`)
	}
	return q.Get("type"), q.Get("key"), nil
}
