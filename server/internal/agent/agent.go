package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"os/signal"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	raftmetrics "github.com/hashicorp/go-metrics/compat"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/internal/api"
	"chainmail/internal/budget"
	"chainmail/internal/logging"
	"chainmail/internal/member"
	"chainmail/internal/syncx"
	"chainmail/server/internal/config"
	"chainmail/server/metrics"
)

// agent is one running member with its HTTP API.
type agent struct {
	cfg      config.Agent
	source   Source
	file     *config.File // the configuration with which the agent was started, including its flags
	log      hclog.InterceptLogger
	node     *chainmail.Node
	budget   *budget.Budget // of node
	api      *api.Server
	http     *httpServer
	public   *httpServer // of the application's routes; nil without public_addr
	serving  sync.WaitGroup
	tokens   tokenFile                  // used only by run, once the agent has started
	grants   atomic.Pointer[api.Grants] // from the last valid token file
	stopOnce sync.Once
	sighup   chan os.Signal // SIGHUP. Capacity 1: several signals coalesce into one reload
	lifeline io.Reader      // if not nil, the agent stops when this reader reaches EOF
	raftSink *raftSink      // nil without Prometheus

	isLeaving atomic.Bool // set while the goroutine of requestLeave runs

	program        Program
	endApplication context.CancelFunc // ends the context of Program.Setup, and the streams of its routes
	// applyOverrides reapplies the limits that Program.Configure changed at startup to a reloaded configuration.
	applyOverrides func(*chainmail.Config)
}

// Run runs a member with its HTTP API until ctx ends, a signal stops it, or it leaves, is removed or
// fails. An error is an *Error.
func Run(ctx context.Context, o Options) error {
	a := &agent{cfg: o.Config, file: o.File, source: o.Source, log: o.Log, lifeline: o.Lifeline, program: o.Program}
	return a.run(ctx)
}

// run runs the member until it is told to stop, leaves, is removed, or fails.
func (a *agent) run(ctx context.Context) error {
	// By default, SIGHUP kills the process. The handler is therefore installed before the member
	// starts, and removed only after it has stopped.
	a.sighup = make(chan os.Signal, 1)
	signal.Notify(a.sighup, syscall.SIGHUP)
	defer signal.Stop(a.sighup)
	if a.cfg.Prometheus {
		a.bridgeRaftMetrics()
		defer raftmetrics.Shutdown() // the sink is global, and must not outlive the agent
	}
	running, stopping := context.WithCancel(ctx)
	if err := a.start(running); err != nil {
		stopping()
		return fail(Starting, "start: %w", err)
	}
	defer a.stop()
	defer stopping()
	go a.notifyReady(running)
	go a.callOnReady(running) // not waited for, so that the application cannot block the shutdown
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	ticker := time.NewTicker(tokenPollInterval)
	defer ticker.Stop()
	ended := make(chan struct{})
	if a.lifeline != nil {
		go func() { io.Copy(io.Discard, a.lifeline); close(ended) }() // may block until the process exits
	}
	for {
		select {
		case <-a.sighup:
			a.reload(ctx)
			a.readTokens(true)
		case s := <-signals:
			a.log.Info("stopping", "signal", s.String())
			if !a.cfg.LeaveOnTerminate {
				signal.Reset(os.Interrupt, syscall.SIGTERM) // a second signal ends the process immediately
				return nil
			}
			return a.leaveUntilRestart(ctx, signals)
		case <-ticker.C:
			// A changed token file takes effect without a SIGHUP.
			a.readTokens(false)
			if a.raftSink != nil {
				a.raftSink.prune(coordinator.Of(a.node).Placement())
			}
		case <-a.node.Done():
			return a.exitResult()
		case <-ended: // see --stop-on-stdin-eof
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// onReadyRetryInterval is the pause before the application's OnReady hook is retried after an
// error.
const onReadyRetryInterval = time.Second

// callOnReady waits until the member is ready, and then calls the application's OnReady hook. It
// retries until the hook succeeds or ctx ends.
func (a *agent) callOnReady(ctx context.Context) {
	for a.program.OnReady != nil && a.node.WaitReady(ctx) == nil {
		err := a.program.OnReady(ctx, a.node)
		if err == nil || ctx.Err() != nil {
			return
		}
		a.log.Warn("OnReady has failed, and is called again", "error", err)
		if !syncx.Sleep(ctx, onReadyRetryInterval) {
			return
		}
	}
}

// exitResult returns the error with which the agent exits after its member has stopped by itself.
// It is nil if the member has left on request, so that a service manager does not restart it.
func (a *agent) exitResult() error {
	switch err := a.node.Err(); {
	case errors.Is(err, chainmail.ErrRemoved):
		return fail(Running, "member %s: %w", a.node.ID(), err)
	case err != nil:
		return fail(Running, "member %s has failed: %w", a.node.ID(), err)
	}
	a.log.Info("left the cluster", "member", a.node.ID())
	return nil
}

// start starts the member and its HTTP API.
func (a *agent) start(ctx context.Context) (err error) {
	// Listen first, because the member advertises the bound address, and the port may be 0.
	l, err := net.Listen("tcp", a.cfg.HTTPBind)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			l.Close()
		}
	}()
	a.tokens.path = a.cfg.TokenFile
	grants, _, err := a.tokens.read()
	if err != nil {
		return err
	}
	keys, warnings, err := clusterKeys(a.cfg.ClusterKeyFile)
	if err != nil {
		return err
	}
	a.cfg.Node.ClusterKeys = keys
	for _, why := range warnings {
		a.log.Warn("the cluster key file may have a mistake", "error", why)
	}
	a.grants.Store(&grants)
	if a.cfg.TokenFile != "" {
		a.cfg.Node.AllowClient = func(certificate, token string) func(typ, method string) bool {
			return a.grants.Load().Calls(api.Caller{Certificate: certificate, Token: token})
		}
	}
	a.cfg.Node.HTTPAddr = advertisedAddr(l.Addr().(*net.TCPAddr), a.cfg.Node.Advertise)
	a.cfg.Node.Logger = logging.Slog(a.log)
	a.cfg.Node.Version = a.program.Version
	var isServing atomic.Bool
	a.cfg.Node.OnRemoved = func(context.Context) {
		// A member that restarts while it drains may leave before it serves. Then stop ends the servers.
		if isServing.Load() {
			a.stopHTTP()
		}
	}
	// Note which limits Configure changes. Otherwise a reload would reset them to the file's values.
	read := a.cfg.Node
	if a.program.Configure != nil {
		if err := a.program.Configure(&a.cfg.Node); err != nil {
			return err
		}
	}
	chosen := a.cfg.Node
	a.applyOverrides = func(c *chainmail.Config) {
		copyChanged(&c.Limits, read.Limits, chosen.Limits)
		copyChanged(&c.Transfer, read.Transfer, chosen.Transfer)
	}
	a.node, err = chainmail.Start(ctx, a.cfg.Node)
	if err != nil {
		return err
	}
	a.budget = member.Of(a.node).Budget
	set, err := a.credentials()
	if err == nil {
		var application context.Context
		application, a.endApplication = context.WithCancel(ctx)
		err = a.setUpApplication(application)
	}
	if err != nil {
		a.node.Close()
		return err
	}
	// The API ends its streams itself, with an event that tells the caller to go to another member.
	a.http = a.newHTTPServer(context.Background(), l, nil, a.affordableConnections(a.cfg.HTTPConnections))
	var certificate func() (*tls.Certificate, error)
	if set != nil {
		// The member has certificates, so the API uses TLS. A token can replace a client certificate.
		certificate = func() (*tls.Certificate, error) { return set.Certificate(), nil }
		a.http.listener = listenTLS(a.http.listener, set, a.cfg.TokenFile != "")
	}
	a.api = api.NewServer(a.node, api.Options{
		Grants: grants, Metrics: a.gatherer(), Leave: a.requestLeave,
		Hosts: a.hosts(), Certificate: certificate, Origins: a.cfg.Origins,
		Cluster: certificateCluster(a.cfg.Node), Hold: hold, HoldStream: holdStream, CheckUser: a.userCheck(),
	})
	a.http.Handler = a.api
	if a.public != nil {
		a.serve(a.public, a.api.IsLeaving)
		a.log.Info("routes of the application are served", "http", a.public.listener.Addr().String())
	}
	a.serve(a.http, a.api.IsLeaving)
	isServing.Store(true)
	a.warnUnusedGrants(grants)
	if a.cfg.PlainTokens() {
		a.log.Warn("tokens are sent without TLS: everybody who can read the traffic can use them", "http", a.cfg.HTTPBind)
	}
	a.log.Info("member is running", "member", a.node.ID(), "http", a.cfg.Node.HTTPAddr, "cluster", a.node.Addr(),
		"store", a.cfg.Node.Store, "program", chosen.Version)
	return nil
}

func (a *agent) stop() {
	a.notify("STOPPING=1")
	a.stopHTTP()
	if err := a.node.Close(); err != nil {
		a.log.Warn("close", "error", err)
	}
}

// reload reads the configuration again and applies the log level, the limits and the transfer
// limits. Certificates need no reload, because they are read at each handshake.
func (a *agent) reload(ctx context.Context) {
	if a.source == nil {
		// With --dev, there is no configuration file.
		return
	}
	file, next, err := a.source.Load()
	if err != nil {
		a.log.Error("configuration is not applied", "error", err)
		return
	}
	fixed := slices.DeleteFunc(config.Changed(a.file, file), func(key string) bool {
		return key == "log_level" || strings.HasPrefix(key, "limits.") || strings.HasPrefix(key, "transfer.")
	})
	if len(fixed) > 0 {
		a.log.Warn("these settings have changed in the configuration, but not at this member: restart it",
			"settings", strings.Join(fixed, ", "))
	}
	a.applyOverrides(&next.Node)
	a.log.SetLevel(next.LogLevel)
	if err := a.node.Admin().SetLimits(next.Node.Limits); err != nil {
		a.log.Error("limits are not set", "error", err)
		return
	}
	connections := a.affordableConnections(next.HTTPConnections)
	a.http.callers.setLimits(connections)
	if a.public != nil {
		a.public.callers.setLimits(connections)
	}
	// These limits hold for the whole cluster. Setting them at every reload would undo what an
	// operator has set with "cluster limits".
	if next.Node.Transfer != a.cfg.Node.Transfer {
		ctx, done := context.WithTimeout(ctx, headerTimeout)
		defer done()
		if err := coordinator.Of(a.node).SetLimits(ctx, next.Node.Transfer); err != nil {
			a.log.Error("transfer limits are not set", "error", err)
			return
		}
		a.cfg.Node.Transfer = next.Node.Transfer
	}
	a.log.Info("configuration read again", "log_level", next.LogLevel.String())
}

// copyChanged applies the differences between two structs to a third. Each field in which before
// and after differ is set in *to to the value from after.
func copyChanged[T comparable](to *T, before, after T) {
	b, a := reflect.ValueOf(before), reflect.ValueOf(after)
	for i := range a.NumField() {
		if !a.Field(i).Equal(b.Field(i)) {
			reflect.ValueOf(to).Elem().Field(i).Set(a.Field(i))
		}
	}
}

// bridgeRaftMetrics makes hashicorp/raft report its metrics to a.raftSink.
func (a *agent) bridgeRaftMetrics() {
	a.raftSink = newRaftSink()
	c := raftmetrics.DefaultConfig("cluster")
	c.EnableHostname = false
	c.EnableRuntimeMetrics = false
	if _, err := raftmetrics.NewGlobal(c, a.raftSink); err != nil {
		a.log.Warn("raft metrics are off", "error", err)
	}
}

func (a *agent) gatherer() prometheus.Gatherer {
	if !a.cfg.Prometheus {
		return nil
	}
	own := prometheus.NewRegistry()
	own.MustRegister(metrics.Collector(a.node),
		prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "chainmail_http_refused_total",
			Help: "Connections to the API that were evicted, and requests beyond its connection limit."},
			func() float64 { return float64(a.http.callers.refused.Load()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "chainmail_http_limit", Help: "How many connections to the API may be open."},
			func() float64 { return float64(a.http.callers.limit()) }),
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	// A scrape opens files in /proc, so concurrent ones would need more descriptors than the API has.
	scraping := make(chan struct{}, 1)
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		scraping <- struct{}{}
		defer func() { <-scraping }()
		return prometheus.Gatherers{own, a.raftSink}.Gather()
	})
}
