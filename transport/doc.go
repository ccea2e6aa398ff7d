// Package transport carries the messages between members, and the requests of clients. Each member
// listens on one TCP port. This comment is the specification of the bytes.
//
// # Connections
//
// Each connection has a class: raft (1), control (2), messages (3), replication (4), bulk (5),
// heartbeat (6), client (7). A member opens one connection for each other member and lane, and only
// sends on it. Answers come on the other member's own connection. So bulk transfers never delay
// messages, replication or Raft. Raft connections are handed over raw after the handshake
// ([Transport.RaftLayer]). Control connections carry requests and their responses in both
// directions.
//
// A client is a program that is no member. It may only open connections of class client, and a
// member may not. They carry requests of the client and their responses. A client's HELLO has its
// name in place of the member id, and a random number in place of the incarnation.
//
// With TLS, which is the outermost layer, both sides show certificates and name the protocol (TLS
// 1.3, ALPN "chainmail/1"); see [TLS]. If the dialer does not use TLS, a listener with TLS answers
// REFUSED with code 1, in plain bytes.
//
// The dialer ends a connection with TLS after 24 hours ([Config.Renew]) and opens a new one when
// all of its frames have been handled. A connection of class raft is replaced between an answer and
// the next message. The listener ends a connection that is 5 minutes older than that.
//
// A new connection of a member and lane ends the previous one. Its frames are handled after the
// last frame of the previous one.
//
// # Handshake
//
// The dialer sends HELLO. The listener answers HELLO or REFUSED. This must take less than 5
// seconds. Integers are big-endian.
//
//	HELLO    magic "CML1" | lowest protocol (1) | highest protocol (1) | class (1) | zero (1)
//	         | length of the rest (2)
//	         | cluster id, member id (length (1) and bytes each)
//	         | incarnation (8) | placement version (8) | ring digest (8) | generation (8)
//	         | start (8) | clock (8) | CRC-32C of all before (4)
//	REFUSED  magic "CMLX" | code (2) | length (2) | text | CRC-32C of all before (4)
//
// The listener's HELLO has the chosen protocol as lowest and highest, and the requested class. If
// the first bytes are not a HELLO, the answer is REFUSED with code 8.
//
// Members may share a secret, the cluster key ([Config.ClusterKeys]). Then both sides prove that
// they have it before the dialer sends its HELLO. n and m are random.
//
//	dialer    magic "CMLK" | n (32)
//	listener  magic "CMLK" | m (32) | HMAC-SHA256(key, "listener" n m), or REFUSED
//	dialer    HMAC-SHA256(key, "dialer" n m)
//
// This keeps out members of other clusters and casual strangers. It does not protect against
// somebody on the path, who can change everything after the handshake. Only TLS does.
//
// Connections are limited, see [Limits]. By default, 64 may be without a HELLO, 8 of them from one
// remote address (an IPv4 address or an IPv6 network of 64 bits). Any more are closed immediately,
// with two exceptions. A connection without a HELLO for a second is replaced by another one from
// its address. If the 64 places are taken, a connection from an address with few of them replaces
// the oldest from the address with the most. The members on the listener's own machine start
// together, so they may have all 64 places.
//
// Members may have 4096 connections, and each of them 16. Beyond 4096, the answer to a HELLO is
// REFUSED with code 7. A member that opens a 17th connection loses an old one.
//
// Clients may have 1024 connections. Beyond that, the answer to a HELLO is REFUSED with code 7,
// too. If clients need no certificate, see [Config.AnyClient], a connection counts as one without a
// HELLO until a request shows that its client may call. After 5 seconds it is closed. So strangers
// cannot take the places of clients.
//
// A member that the log does not list may only open raft and control connections, and only to join.
// A revoked member may open no connection. Those that it has are closed.
//
// Processes with different cluster ids refuse each other. So do members with different generations
// other than 0, which follow the leaders of two Raft logs. The listener then answers HELLO and closes
// the connection, so that both sides can report the [Conflict]. A member with an empty cluster id,
// which has not joined a cluster yet, may only open raft and control connections.
//
// If two members have the same placement version but different ring digests, they would place
// keys differently. They log an error and refuse all connections except raft and control.
// Through control they find out which of them is wrong. The rings of a process that may only
// join do not count.
//
// # Frames
//
//	kind (1) | type (1) | zero (2) | length (4) | correlation (8)
//	| CRC-32C of the header before and the payload (4) | payload
//
// The type is 0 one-way, 1 request, 2 response, 3 error response, 4 cancel, 5 ping, 6 pong. The
// length is checked against the limit of the class (control 1 MiB, others 16 MiB) before memory is
// allocated. Memory then grows with the bytes that arrive.
//
// A request's payload begins with the milliseconds left until its deadline (4 bytes). An error
// response is a code (2 bytes) and a text of at most 16 KiB. A correlation may not be reused while
// its request is being answered. A listener answers at most 256 requests of one connection at the
// same time and refuses more. For a client, that are 1024 requests with together 64 MiB, and
// 4,096 requests of watchers. Zero bytes must be zero, and nothing may follow a payload.
// A frame that breaks a rule closes its connection.
//
// Each connection of a lane has a writer. Frames that are queued while it writes are sent together.
// If the writer sleeps, a sender with a single frame writes it itself. The writer gets the part
// that the socket does not accept immediately, so no sender waits for a connection. Frames are sent
// in the order in which they were queued. With TLS, the writer writes everything.
//
// On a connection of class heartbeat, the dialer sends a ping every 200 ms, unless the last one was not
// answered yet, and one-way frames between pings. The listener answers each ping with a pong. The
// payload of all of them is what [HeartbeatHandler.Tell] returned (at most 64 KiB). In other classes, pings
// and pongs have no payload.
//
// Except on raft and heartbeat connections, the dialer pings every 15 seconds and the listener answers
// with a pong. A connection is dead if nothing arrives for 45 seconds, or if it accepts less than
// 256 KiB of the written bytes in 10 seconds. A client pings every 500 ms while it waits for a
// response, and closes the connection after 1.5 seconds without an answer. The dialer closes a
// control connection that had no request for 45 seconds.
//
// One-way frames are delivered at most once, in order for each member and lane. Frames that were
// queued when a connection failed are lost. For the lane messages, [Handler.OnPeerDown] reports
// that to the sender, and [Handler.OnMissed] to the receiver. The pauses between attempts to
// reconnect get longer, and frames are refused during them. If the other member opens a connection
// itself, it is reachable: for a second from then on, frames for it are queued, and attempts
// continue.
//
// A member that has failed closes all its connections and every new one; see [Transport.Silence].
//
// This package may change with every version.
package transport
