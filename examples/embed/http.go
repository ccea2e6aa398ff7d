package main

import (
	"crypto/subtle"
	"fmt"
	"net/http"
	"os"

	"chainmail/server/httpapi"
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
	mux.Handle("GET /carts/{key}", httpapi.Method(h.node, list))
	mux.Handle("POST /carts/{key}", httpapi.Method(h.node, put)) // with an Idempotency-Key, it can be repeated at any host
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
	fmt.Fprintln(w, "ready")
}
