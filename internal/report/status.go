package report

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/memory"
)

// MemberStatus is the status of a member, as the member itself reports it. Its many fields are one
// flat object in the HTTP API.
type MemberStatus struct {
	membership.Member
	Reachable   bool          `json:"reachable"`
	Error       string        `json:"error,omitempty"`   // why the member is not reachable
	Problem     string        `json:"problem,omitempty"` // why a reachable member cannot serve, or accepts no more copies
	Role        string        `json:"role"`              // in Raft: voter, non-voter or none
	Leader      bool          `json:"leader"`
	Version     uint64        `json:"version"`
	Revision    uint64        `json:"revision"`
	LogLag      uint64        `json:"log_lag"` // Raft log entries by which it lags behind the reporting member
	Applied     uint64        `json:"applied_index"`
	LastContact time.Duration `json:"last_contact_ns"`
	Copies      int           `json:"copies"`
	Activations int           `json:"activations"`
	Held        int           `json:"held"`                   // messages queued until their key is ready
	Calls       int           `json:"calls"`                  // calls made at this member and not answered yet
	Orphans     int           `json:"orphans"`                // copies of keys that it no longer replicates, awaiting handover
	Complete    bool          `json:"complete"`               // it holds all keys of its ranges
	BrokenLinks [][2]string   `json:"broken_links,omitempty"` // pairs of members that cannot reach each other
	Yielding    []string      `json:"yielding,omitempty"`     // starting, returning or stopping members, whose keys others should own
	Filling     []Filling     `json:"filling,omitempty"`
	TakenKeys   uint64        `json:"taken_keys"` // key states received from other members' copies
	BytesIn     uint64        `json:"bulk_bytes_in"`
	BytesOut    uint64        `json:"bulk_bytes_out"`
	Uptime      time.Duration `json:"uptime_ns"`
	// Seen maps conditions in the cluster, such as a member being down, to how long this member
	// has observed them. See the function facts.
	Seen map[string]time.Duration `json:"seen_ns,omitempty"`
	// UnconfirmedBy lists the members that may still route calls for this member's keys to other
	// replicas.
	UnconfirmedBy []string `json:"unconfirmed_by,omitempty"`
	// Wiped reports that the member runs without its Raft log, so that it cannot vote.
	Wiped bool `json:"wiped,omitempty"`
}

// Filling is the progress of a member that fetches copies from other members.
type Filling struct {
	What   string `json:"what"` // "step" for a step of a change, "refill" for a member that lost its copies
	Done   bool   `json:"done"`
	Wanted int    `json:"wanted"` // keys whose state is known to be missing
	Keys   int    `json:"keys"`   // keys whose state has been received
	Bytes  int    `json:"bytes"`  // size of these states
	// KeysLeft and BytesLeft estimate what remains, from the fraction of the token space for which
	// the sources have answered. They are -1 until an estimate is possible.
	KeysLeft  int          `json:"keys_left"`
	BytesLeft int          `json:"bytes_left"`
	Sources   []FillSource `json:"sources"`
}

// FillSource is a member from which another member fetches copies.
type FillSource struct {
	Member    string        `json:"member"`
	Fraction  float64       `json:"fraction"` // fraction of the token space for which it has answered, 0 to 1
	Done      bool          `json:"done"`
	Why       string        `json:"why,omitempty"`        // why it sends nothing now
	LastError string        `json:"last_error,omitempty"` // not cleared by later successes
	ErrorAge  time.Duration `json:"last_error_age_ns,omitempty"`
}

// self returns this member's own status.
func (r *Reporter) self(ctx context.Context) (MemberStatus, error) {
	st := r.Log.Status()
	m, _ := r.Log.Placement().Member(r.ID)
	m.ID, m.Address = r.ID, r.Address
	out := MemberStatus{Member: m, Reachable: true, Leader: st.State == "leader", Version: st.Version, Revision: st.Revision, Applied: st.Applied, LastContact: st.LastContact, Uptime: time.Since(r.Began), Seen: r.seen(),
		Wiped: !st.HasState}
	if what := r.Hangs(); what != "" { // the engine might not answer
		out.Problem = what + " hangs"
		return out, nil
	}
	if r.Memory.Level() == memory.Scarce {
		out.Problem = r.Memory.Usage().String()
	}
	s, err := r.Engine.Stats(ctx)
	out.Copies, out.Activations, out.Held, out.Calls = s.Copies, s.Activations, s.Held, s.Calls
	out.Orphans, out.Complete, out.TakenKeys = s.Orphans, s.Complete, s.Taken
	if err == nil {
		var steps, refills []core.FillProgress
		err = r.Engine.Each(ctx, func(c *core.Core) {
			step, refill := c.Progress()
			steps, refills = append(steps, step), append(refills, refill)
		})
		for _, f := range []struct {
			what string
			p    core.FillProgress
		}{{"step", core.JoinProgress(steps)}, {"refill", core.JoinProgress(refills)}} {
			if f.p.Active && len(f.p.Sources) > 0 { // without sources there is nothing to fetch
				out.Filling = append(out.Filling, filling(f.what, f.p))
			}
		}
	}
	links := r.Links()
	out.BrokenLinks, out.Yielding = links.Apart, links.Yielding
	out.UnconfirmedBy = r.Unconfirmed()
	bulk := r.Transport.Stats().Lanes["bulk"]
	out.BytesIn, out.BytesOut = bulk.BytesIn, bulk.BytesOut
	return out, err
}

func filling(what string, p core.FillProgress) Filling {
	f := Filling{What: what, Done: p.Done, Wanted: p.Wanted, Keys: p.Keys, Bytes: p.Bytes, Sources: []FillSource{}, KeysLeft: -1, BytesLeft: -1}
	for _, x := range p.Sources {
		f.Sources = append(f.Sources, FillSource(x))
	}
	if fraction := p.Fraction(); fraction > 0 {
		f.KeysLeft = int(float64(p.Keys)*(1-fraction)/fraction) + p.Wanted
		f.BytesLeft = int(float64(p.Bytes) * (1 - fraction) / fraction)
	}
	return f
}

// fanTimeout is the timeout of a request that is fanned out to several members.
const fanTimeout = time.Second

// Members asks every member of the placement for its status. A member that does not answer within
// a second is returned with only its data from the placement, and with Reachable false.
func (r *Reporter) Members(ctx context.Context) []MemberStatus {
	ctx, done := context.WithTimeout(ctx, fanTimeout)
	defer done()
	p := r.Log.Placement()
	servers := r.Log.Status()
	out := make([]MemberStatus, len(p.Members))
	var wg sync.WaitGroup
	for i, m := range p.Members {
		wg.Go(func() {
			s := MemberStatus{Member: m}
			b, err := r.request(ctx, m.ID, kindStatus, nil)
			if err == nil {
				err = json.Unmarshal(b, &s)
			}
			if err != nil {
				s = MemberStatus{Member: m, Error: err.Error()}
			}
			s.Member = m
			s.LogLag = servers.Applied - min(servers.Applied, s.Applied)
			s.Role = "none"
			for _, x := range servers.Servers {
				if x.ID == m.ID && !s.Wiped {
					s.Role = map[bool]string{true: "voter", false: "non-voter"}[x.Voter]
					s.Leader = x.Leader
				}
			}
			out[i] = s
		})
	}
	wg.Wait()
	return out
}
