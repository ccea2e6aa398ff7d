// Package hostile attacks a cluster like a process that is not one of its members. An [Attacker]
// uses the handshake, the frames of every lane, the requests between members, Raft's protocol and
// the HTTP API, with the certificate that it was given.
//
// It writes the bytes of handshakes and frames itself, as package transport describes them, because
// that package's client cannot send invalid ones. A seed decides what an Attacker does. If a member
// accepts something that it must refuse, the Attacker reports a breach.
package hostile
