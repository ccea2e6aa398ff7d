// Package api implements the HTTP API of a member, and a client for it. Bodies are JSON, errors
// are RFC 9457 problem details with stable codes, and events are server-sent events. Any member
// can serve any request: it forwards cluster operations to the Raft leader, and actor calls to the
// actor's owner.
//
// routes.go declares each route once. Routing, authorization, the validation of queries, the
// OpenAPI document and the client's Route.Call follow from that declaration.
//
// Operations are in the packages below: restore, save, transfer and status. The files here are:
//
//	server.go, route.go, keys.go, mount.go    routing
//	request.go, budget.go, proxy.go           bodies, and the memory that they may take
//	unsent.go, streams.go, wait.go            responses that take long, and their memory
//	rights.go, permissions.go, hosts.go       who may ask
//	problem.go                                errors and their codes
//	client.go, client_*.go                    the client
//	idempotency.go                            the header Idempotency-Key
//	eventwriter.go, topicencoder.go           server-sent events
//	openapi.go, ui.go                         the OpenAPI document; the console, which is in ui
//	application.go                            what package httpapi needs for an application's routes
//
// Each other file contains the handlers of one group of routes, and the client's methods for them:
//
//	cluster.go, recovery.go                   members and changes; declared losses and recovery
//	steer.go                                  cordons, and the owners of single keys
//	overview.go, events.go, allowed.go        the console's overview; the event log; a caller's rights
//	actors.go, builtin.go, batches.go         calls; the built-in types; batches
//	catalog.go, types.go, states.go           the types of a cluster; their methods; stored states
//	watch.go, logs.go, logstream.go           watches; reading and following a log
//	indexes.go, messages.go                   index queries; durable messages
//	topics.go, workflows.go                   topics; workflow runs
//	snapshot.go, transfer.go, erase.go        snapshots and restores; import and export; erasure
//
// A request that fails with a Problem had no effect, unless unknown_outcome is set. The client
// tries its endpoints in turn until one responds. It retries a call only if the call was certainly
// not executed, or if an idempotency key prevents a second execution.
package api
