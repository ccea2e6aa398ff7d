package scan

import (
	"sync"
	"time"

	"chainmail/coordinator"
	"chainmail/engine"
	"chainmail/engine/store"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/peer"
)

// requestTimeout is how long the first attempt waits for a member.
const requestTimeout = time.Second

// Scanner reads the copies of all members, and answers the Scanners of the others.
type Scanner struct {
	Config
	unresponsive sync.Map // ID of a member that did not answer List -> time until which List may skip it
	large        largeCopies
}

// Config holds the parts of a member that a Scanner uses.
type Config struct {
	ID     string
	Log    *coordinator.Coordinator
	Engine *engine.Engine
	Store  *store.Store
	Peers  peer.Network
	Clock  Clock
	Caller *calls.Caller // has the limits and the types of this program
	Host   *host.Host    // decodes dead letters
}

// Clock has the cluster time. member.Clock implements it.
type Clock interface{ ComparedWall() uint64 }

// The requests between Scanners.
var (
	requestCopies = peer.Request[copiesQuery, copiesAnswer]{Kind: 0x58, Name: "copies", From: peer.Listed}
	requestChunk  = peer.Request[chunkQuery, chunk]{Kind: 0x59, Name: "chunk of a copy", From: peer.Listed}
	requestSums   = peer.Request[sumsQuery, sumsAnswer]{Kind: 0x5a, Name: "sums", From: peer.Listed}
	requestRanges = peer.Request[rangesQuery, rangesAnswer]{Kind: 0x5b, Name: "ranges", From: peer.Listed}
	requestRun    = peer.Request[runQuery, runAnswer]{Kind: 0x5c, Name: "run", From: peer.Listed}
)

// New returns a member's Scanner, which answers the requests of the others.
func New(c Config) *Scanner {
	r := &Scanner{Config: c}
	mux := c.Peers.Mux()
	requestCopies.Handle(mux, r.localCopies)
	requestChunk.Handle(mux, r.localChunk)
	requestSums.Handle(mux, r.localSums)
	requestRanges.Handle(mux, r.localRanges)
	requestRun.Handle(mux, r.localRun)
	return r
}
