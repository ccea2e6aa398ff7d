// Package transport carries messages between members, and requests from clients. Each member
// listens on one TCP port. This comment is a map of the files, and then specifies the wire protocol.
//
// Begin with transport.go, which has the API, and then read pipe.go:
//
//	frames      frame.go, pipe.go, direct.go, stall.go: one-way frames to a member, in lanes
//	requests    control.go, answer.go, budget.go: requests and their answers
//	others      heartbeat.go, stream.go: heartbeats, and byte streams for Raft
//	handshake   handshake.go, hello.go, key.go, tls.go, user.go: who may connect
//	failures    errors.go, refusal.go, conflict.go, wrongport.go: what an operator is told
//	sockets     conns.go, limits.go, socket_*.go, raw_*.go, wakeup.go, stats.go
//
// # Connections
//
// Each connection has a class: raft (1), control (2), messages (3), replication (4), bulk (5),
// heartbeat (6), client (7). The classes messages, replication and bulk are the lanes ([Lane]). A
// member opens one connection per peer and lane, and only sends on it. Replies arrive on the
// connection that the peer has opened. Separate connections keep bulk transfers from delaying
// messages, replication or Raft. After the handshake, a raft connection is handed to Raft as a
// plain byte stream ([Transport.RaftLayer]). A control connection carries requests one way and
// their responses the other way.
//
// A client is a program that is not a member. Clients may only open connections of class client,
// and members may not use that class. Such a connection carries the client's requests and their
// responses. In a client's HELLO (see Handshake), the member id is the client's name, and the
// incarnation is a random number.
//
// If TLS is configured, it is the outermost layer (TLS 1.3, ALPN "chainmail/1"), and both sides
// present certificates; see [TLS]. If the dialer does not use TLS, a listener that does answers
// REFUSED with code 1, in plaintext.
//
// The dialer closes a TLS connection after 24 hours ([Config.Renew]), and opens a new one once all
// frames of the old one have been handled. A raft connection is replaced between a response and
// the next request. If the dialer has not renewed a connection 5 minutes after it was due, the
// listener closes it.
//
// A new connection for the same member and lane closes the previous one. Its frames are handled
// only after the last frame of the previous one. If it comes from a new process of that member, the
// listener first closes its own lanes to the former process.
//
// # Handshake
//
// The dialer sends HELLO. The listener answers HELLO or REFUSED. The handshake must finish within
// 5 seconds. Integers are big-endian, and sizes in parentheses are in bytes.
//
//	HELLO    magic "CML\n" | lowest protocol (1) | highest protocol (1) | class (1) | zero (1)
//	         | length of the rest (2)
//	         | cluster id, member id (length (1) and bytes each)
//	         | incarnation (8) | placement version (8) | ring digest (8) | generation (8)
//	         | minimum version (8) | start (8) | clock (8) | CRC-32C of all before (4)
//	REFUSED  magic "CMLX" | code (2) | length (2) | text | CRC-32C of all before (4)
//
// In the listener's HELLO, the lowest and the highest protocol are both the chosen version, and
// the class is the requested one. If the dialer's first bytes are not a HELLO, the answer is
// REFUSED with code 8, or the status 421 if they begin an HTTP request. The dialer's magic ends a
// line, so that an HTTP server at the dialed port answers at once.
//
// Members may share a secret, the cluster key ([Config.ClusterKeys]). In that case both sides
// prove that they know it before the dialer sends its HELLO. n and m are random nonces.
//
//	dialer    magic "CMK\n" | n (32)
//	listener  magic "CMK\n" | m (32) | HMAC-SHA256(key, "listener" n m), or REFUSED
//	dialer    HMAC-SHA256(key, "dialer" n m)
//
// This keeps out members of other clusters and casual intruders. It does not protect against an
// on-path attacker, who can modify everything after the handshake. Only TLS does.
//
// Without TLS and a cluster key, a member can ask the system which user has the other end of the
// connection ([Config.OwnUserOnly]). It answers the HELLO of another user with REFUSED, code 11.
//
// Inbound connections are limited; see [Limits]. A connection is unidentified until its HELLO has
// been accepted. By default there may be 64 unidentified connections, and 8 of them from one
// remote address (an IPv4 address or an IPv6 /64 network). A connection beyond these limits is
// closed immediately, unless it can evict another one. It can evict a connection from its own
// address that has been unidentified for a second. If all 64 slots are taken and its address has
// only few of them, it can also evict the oldest connection of the address that has the most.
// Members on the listener's own machine start at the same time, so they may use all 64 slots.
//
// A listener accepts 4096 connections from members in total, and 16 from each member. A member's 17th
// connection evicts one of its older ones. Beyond 4096, a connection evicts one of the same member
// and class. If there is none, the answer to its HELLO is REFUSED with code 7.
//
// A listener accepts 1024 connections from clients. A further one evicts the connection that has been
// idle for longest, if that is at least 10 seconds. Otherwise the answer to its HELLO is also
// REFUSED with code 7. If clients need no certificate ([Config.AnyClient]), a connection stays
// unidentified until a request authenticates its client, and is closed if that takes more than 5
// seconds. So unauthenticated peers cannot use up the slots of clients.
//
// A member that is not listed in the placement may only open raft and control connections, and
// only in order to join. A revoked member may not connect at all, and its existing connections are
// closed.
//
// Processes with different cluster ids refuse each other. So do members whose generations are
// non-zero and differ: they follow the leaders of two different Raft logs (split brain). In both
// cases the listener answers HELLO and then closes the connection, so that both sides can report
// the [Conflict]. A member that has not joined a cluster yet has an empty cluster id, and may only
// open raft and control connections.
//
// A member learns the minimum version from each HELLO of a member of its cluster, even if it then
// refuses the connection; see [Config.RaiseMinVersion]. A banned or unlisted dialer that has yet to
// learn that it is below the listener's minimum version gets a HELLO in place of the refusal.
//
// If two members have the same placement version but different ring digests, they would place keys
// differently. They log an error and refuse all connections except raft and control. They use the
// control connections to find out which of them is wrong. The ring digest of a process that is
// only allowed to join is ignored.
//
// # Frames
//
//	kind (1) | type (1) | zero (2) | length (4) | correlation (8)
//	| CRC-32C of the header before and the payload (4) | payload
//
// The type is 0 one-way, 1 request, 2 response, 3 error response, 4 cancel, 5 ping, 6 pong. The
// length is checked against the limit of the class (control 1 MiB, others 16 MiB) before memory is
// allocated. The buffer then grows only as the bytes arrive.
//
// A request's payload begins with the milliseconds left until its deadline (4 bytes). An error
// response is a code (2 bytes) and a text of at most 16 KiB. A correlation ID may not be reused
// while its request is in progress. A listener serves at most 256 concurrent requests per
// connection and refuses more. On a client's connection, the limits are 1024 requests, a further
// 4096 watch requests, and the bytes of [Config.Budget]. A large request counts as its bytes
// arrive. Bytes marked as zero must be zero, and nothing may follow a payload. A frame that
// violates these rules closes its connection.
//
// Each connection of a lane has a writer goroutine. Frames that are queued during one write are
// batched into the next. If the writer is idle, a sender with a single frame writes it to the
// socket itself. It leaves to the writer whatever the socket does not accept immediately, so a
// sender never blocks on a connection. Frames are sent in the order in which they were queued.
// With TLS, all writes go through the writer.
//
// On a heartbeat connection, the dialer sends a ping every 200 ms, unless the previous ping is
// still unanswered. It may also send one-way frames between pings. The listener answers each ping
// with a pong. The payload of all these frames is the result of [HeartbeatHandler.Payload] (at most
// 64 KiB). In other classes, pongs have no payload, and that of pings is ignored.
//
// Except on raft and heartbeat connections, the dialer pings every 15 seconds and the listener
// answers with a pong. A connection is considered dead if nothing arrives for 45 seconds, or if a
// write of up to 256 KiB takes more than 10 seconds. A client pings every 500 ms while it waits
// for a response, and closes the connection after 1.5 seconds without an answer. So while a large
// request arrives, the listener sends a pong every 500 ms. The dialer closes a control connection
// that has carried no request for 45 seconds.
//
// The listener of a lane sends a pong within 500 ms of any bytes that it reads, not only of a ping.
// Its correlation is the number of bytes read since the handshake. If the dialer waits for a pong
// while heartbeats are answered for 5 seconds, the lane is stalled. The dialer reports that to its
// [HeartbeatHandler], replaces the connection, and sends a ping of 16 KiB on each new one until a
// pong arrives.
//
// One-way frames are delivered at most once, in order for each member and lane. Frames that were
// queued when a connection failed are lost. For the Messages lane, [Handler.OnPeerDown] reports
// the loss to the sender, and [Handler.OnMissed] to the receiver. The sender reconnects with
// exponential backoff, and refuses new frames while it backs off. An inbound connection from the
// peer shows that the peer is reachable again. For one second after that, frames for it are
// queued, and the sender keeps dialing, with a pause after each failure. The inbound connection
// also ends such a pause, at most every 100 ms.
//
// A member that has failed closes all its connections and refuses new ones; see
// [Transport.Silence].
//
// The Go names in this package may change with every version.
package transport
