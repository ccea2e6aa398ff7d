package main

import (
	"crypto/subtle"
	"encoding/json"
	"errors"
	"net/http"
	"os"

	"chainmail/actor"
	"chainmail/httpapi"
	"chainmail/rpc"
)

// operations is where the command cluster finds the API of the cluster:
//
//	cluster --http-addr http://127.0.0.1:8080/cluster --token $OPERATOR_TOKEN status
const operations = "/cluster"

func (h *host) routes() http.Handler {
	mux := http.NewServeMux()
	api := httpapi.New(h.node, httpapi.Options{Allow: rights})
	h.http.RegisterOnShutdown(api.Close)
	mux.Handle(operations+"/", http.StripPrefix(operations, api))
	mux.HandleFunc("GET /healthz", h.health)
	mux.HandleFunc("GET /carts/{name}", h.list)
	mux.HandleFunc("POST /carts/{name}", h.put)
	return mux
}

// rights lets callers with the operator's token do everything with the cluster, and others nothing.
func rights(r *http.Request) httpapi.Right {
	token := os.Getenv("OPERATOR_TOKEN")
	if token != "" && subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+token)) == 1 {
		return httpapi.Operate
	}
	return httpapi.Open
}

// health is for load balancers. It answers 200 if this host accepts requests, and otherwise 503
// with the reason.
func (h *host) health(w http.ResponseWriter, r *http.Request) {
	select {
	case <-h.closing:
		http.Error(w, "shutting down", http.StatusServiceUnavailable)
		return
	default:
	}
	for _, c := range h.node.Admin().Ready(r.Context()) {
		if !c.OK {
			http.Error(w, c.Name+": "+c.Why, http.StatusServiceUnavailable)
			return
		}
	}
	answer(w, "ready")
}

func (h *host) list(w http.ResponseWriter, r *http.Request) {
	items, err := list.Ask(r.Context(), h.node, r.PathValue("name"), actor.None{})
	reply(w, items, err)
}

// put requires the header Idempotency-Key. So a client that got no answer can send its request again, to
// any host.
func (h *host) put(w http.ResponseWriter, r *http.Request) {
	var l line
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<10)).Decode(&l); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	id := r.Header.Get("Idempotency-Key")
	if id == "" {
		http.Error(w, "send an Idempotency-Key, and the same one with a repeat", http.StatusBadRequest)
		return
	}
	items, err := put.Ask(r.Context(), h.node, r.PathValue("name"), l, rpc.WithIdempotencyKey(id))
	reply(w, items, err)
}

func reply(w http.ResponseWriter, v any, err error) {
	if err != nil {
		http.Error(w, err.Error(), statusOf(err))
		return
	}
	answer(w, v)
}

func answer(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(v)
}

// statusOf returns the HTTP status that tells the client whether to try again.
func statusOf(err error) int {
	switch {
	case errors.Is(err, rpc.ErrUnknownOutcome): // first, because its cause may be ErrClosed
		return http.StatusGatewayTimeout // ask again with the same Idempotency-Key
	case errors.Is(err, errBadLine), errors.Is(err, rpc.ErrRejected):
		return http.StatusBadRequest
	case errors.Is(err, rpc.ErrOverloaded):
		return http.StatusTooManyRequests
	case errors.Is(err, rpc.ErrUnavailable), errors.Is(err, rpc.ErrClosed):
		return http.StatusServiceUnavailable // it was not done
	}
	return http.StatusInternalServerError
}
