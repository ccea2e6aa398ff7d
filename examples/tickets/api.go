package main

import (
	_ "embed"
	"fmt"
	"net/http"
	"path"

	"chainmail/actor"
	"chainmail/rpc"
	"chainmail/server/httpapi"
)

//go:embed seats.html
var seatsPage []byte

// An api serves the application's routes. It authenticates nobody.
type api struct{ cluster actor.Asker }

func (a api) register(mux *http.ServeMux) {
	mux.Handle("PUT /customers/{key}", httpapi.Method(a.cluster, SignUp))
	mux.Handle("PUT /events/{key}", httpapi.Method(a.cluster, CreateEvent))
	mux.Handle("GET /events/{key}", httpapi.Method(a.cluster, GetEvent))
	mux.Handle("GET /events/{key}/tickets", httpapi.JSON(a.tickets))
	mux.HandleFunc("GET /events/{key}/seats", a.seats)
	mux.HandleFunc("GET /events/{key}/live", func(w http.ResponseWriter, _ *http.Request) { w.Write(seatsPage) })
	mux.Handle("PUT /holds/{key...}", httpapi.Method(a.cluster, Hold))
	mux.Handle("PUT /orders/{key}", httpapi.JSON(a.buy))
	mux.Handle("DELETE /orders/{key}", httpapi.JSON(a.cancel))
	mux.Handle("GET /tickets/{key}", httpapi.Method(a.cluster, GetTicket))
	mux.HandleFunc("GET /tickets/{key}/pdf", a.pdf)
	mux.Handle("POST /tickets/{key}/return", httpapi.Method(a.cluster, Return))
	mux.Handle("GET /ledgers/{key}", httpapi.Method(a.cluster, GetLedger))
	mux.Handle("GET /settlements/{key}", httpapi.Method(a.cluster, GetSettlement))
}

// buy waits for the outcome of a purchase. After a timeout the purchase continues, and the request can be repeated.
func (a api) buy(r *http.Request, o Order) (Ticket, error) {
	return Purchase.Run(r.Context(), a.cluster, r.PathValue("key"), o)
}

func (a api) cancel(r *http.Request, _ None) (None, error) {
	return None{}, Purchase.Cancel(r.Context(), a.cluster, r.PathValue("key"))
}

func (a api) tickets(r *http.Request, _ None) (any, error) {
	page, next, err := search(r.Context(), a.cluster, r.PathValue("key"), r.URL.Query().Get("after"))
	return map[string]any{"tickets": page, "next": next}, err
}

func (a api) pdf(w http.ResponseWriter, r *http.Request) {
	d, err := GetDocument.Ask(r.Context(), a.cluster, r.PathValue("key"), None{})
	if err != nil {
		httpapi.Error(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/pdf")
	w.Write(d.PDF)
}

// seats sends the taken seats of an event, and then each change, as server-sent events. An event of the type
// progress follows the taken seats, and is repeated while nothing changes.
func (a api) seats(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // or nginx would hold the events back
	for e, err := range Seats.WatchAll(r.Context(), a.cluster, r.PathValue("key")+"/", rpc.WithProgress()) {
		switch {
		case err != nil:
			return // The browser reconnects.
		case e.Progress:
			fmt.Fprint(w, "event: progress\ndata:\n\n")
		case e.Deleted:
			fmt.Fprintf(w, "data: %s free\n\n", path.Base(e.Key))
		default:
			fmt.Fprintf(w, "data: %s %s\n\n", path.Base(e.Key), e.State.Status)
		}
		http.NewResponseController(w).Flush()
	}
}
