// Package agent runs one member as a service: with its HTTP API, its token file, and its reactions to
// signals. It knows no command, flag or exit code. Package server gets [Options] from the command
// line, calls [Run], and turns an [Error] into a hint.
//
// The files are:
//
//	options.go, error.go    what the command line passes, and what it gets back
//	agent.go                start, the main loop, reload at SIGHUP, metrics and stop
//	leave.go                leaving the ring on request or at SIGTERM
//	http.go                 the HTTP servers: timeouts, TLS and shutdown
//	connlimit.go, conn.go   their limits on connections and headers, and who is evicted
//	exchange.go, stream.go  what they do for each request, and for streams
//	public.go               the application's own routes
//	tokens.go, user.go      the token file; which local users may call without a token
//	clusterkey.go           the file with the cluster's keys
//	raftmetrics.go          the metrics of hashicorp/raft
//	systemd.go              readiness and watchdog pings
//
// Run handles SIGINT, SIGTERM and SIGHUP for the process, and sets the global sink of Raft's metrics.
package agent
