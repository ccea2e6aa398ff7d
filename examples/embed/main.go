// Command embed is an application with its own HTTP server on a member: shopping carts. It serves
// until it is interrupted. With -demo, it runs two such hosts in one process and sends them some
// requests.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"net"
	"net/http"
	"os/signal"
	"syscall"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
)

func main() {
	demo := flag.Bool("demo", false, "run two hosts, ask them, stop them")
	addr := flag.String("http", "127.0.0.1:8080", "address of the HTTP server")
	bind := flag.String("bind", "127.0.0.1:8621", "address of the member")
	join := flag.String("join", "", "address of another member; empty: form a cluster")
	cert := flag.String("cert", "", "id of the member, whose certificate the command cluster tls cert has written here; "+
		"needed on addresses other than loopback")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if *demo {
		if err := runDemo(ctx); err != nil {
			log.Fatal(err)
		}
		return
	}
	cfg := chainmail.Config{BindAddr: *bind, BootstrapExpect: 1}
	if *join != "" {
		cfg.BootstrapExpect, cfg.RetryJoin = 0, []string{*join}
	}
	if *cert != "" {
		cfg.NodeID, cfg.TLS = *cert, chainmail.TLS{CAFile: "ca.pem", CertFile: *cert + ".pem", KeyFile: *cert + "-key.pem"}
	}
	h, err := start(ctx, cfg, *addr)
	if err != nil {
		log.Fatal(err)
	}
	log.Printf("serving at %s, member at %s", h.url, h.node.Addr())
	<-ctx.Done()
	if err := h.shutdown(); err != nil {
		log.Fatal(err)
	}
}

// shutdownTimeout is the time for leaving the cluster and for running requests.
const shutdownTimeout = 20 * time.Second

// host is one host of the application: a member and an HTTP server.
type host struct {
	node    *chainmail.Node
	http    *http.Server
	url     string
	closing chan struct{} // closed when shutdown begins
}

// start starts a host. Its HTTP server answers immediately, and /healthz reports when it accepts
// requests.
func start(ctx context.Context, cfg chainmail.Config, addr string) (*host, error) {
	h := &host{closing: make(chan struct{}), http: &http.Server{ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 30 * time.Second}}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	cfg.HTTPAddr = l.Addr().String() + operations
	cfg.Types = []actor.Registered{carts}
	cfg.Store = chainmail.StoreMemory // the carts end with the last host; set DataDir instead to keep them
	// A leaving member serves until other members have its carts. Then it calls OnRemoved, so
	// that the last requests are still answered here.
	cfg.OnRemoved = func(ctx context.Context) { h.http.Shutdown(ctx) }
	h.node, err = chainmail.Start(ctx, cfg)
	if err != nil {
		l.Close()
		return nil, err
	}
	h.http.Handler = h.routes()
	h.url = "http://" + l.Addr().String()
	go func() {
		if err := h.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			log.Print(err)
		}
	}()
	if err := h.node.JoinRing(ctx); err != nil {
		h.http.Close()
		h.node.Close()
		return nil, err
	}
	return h, nil
}

// shutdown stops the host without an error for any client. First /healthz tells the load balancers.
// Then the member leaves, and running requests are answered. Only then is anything closed.
func (h *host) shutdown() error {
	ctx, done := context.WithTimeout(context.Background(), shutdownTimeout)
	defer done()
	close(h.closing)
	err := h.node.Leave(ctx, chainmail.Accept(admin.WarnReplicas)) // its copies are in memory, and end with it anyway
	if errors.Is(err, chainmail.ErrLastMember) {                   // no other member can take over the keys
		err = nil
	}
	return errors.Join(err, h.http.Shutdown(ctx), h.node.Close())
}
