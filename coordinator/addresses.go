package coordinator

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

// Raft's configuration has an address for each server, and only a leader can change it. If most
// voters get new addresses at the same time, they must find each other before there is a leader. So
// Raft dials members by their ids, and each member remembers where it has found the others.
//
// Anybody may say that a member is at an address. Only the id counts that the connection to this
// address proves. Raft's connections prove it again; see layer.Dial.

// places has the addresses of servers that are not where Raft's configuration says.
type places struct {
	self  membership.Member
	mu    sync.Mutex
	found map[string]place  // by member
	told  map[string]string // where servers say that they are; the next search looks there
}

// place is where a server was found. It is forgotten when Raft's configuration has another address
// than listed.
type place struct{ addr, listed string }

func (p *places) set(s raft.Server, addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.found == nil {
		p.found = map[string]place{}
	}
	p.found[string(s.ID)] = place{addr, string(s.Address)}
}

// remove makes Raft's configuration count for a server again.
func (p *places) remove(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.found, id)
}

// hear notes where a server says that it is.
func (p *places) hear(id, addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.told == nil {
		p.told = map[string]string{}
	}
	p.told[id] = addr
}

// heard returns where servers have said that they are.
func (p *places) heard() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.told))
}

// apply sets the addresses of servers to those at which they were found.
func (p *places) apply(servers []raft.Server) []raft.Server {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, s := range servers {
		if string(s.ID) == p.self.ID {
			servers[i].Address = raft.ServerAddress(p.self.Address)
		} else if at, ok := p.found[string(s.ID)]; ok && (at.listed == string(s.Address) || nowhere(string(s.ID)) == string(s.Address)) {
			servers[i].Address = raft.ServerAddress(at.addr)
		} else { // otherwise it would count again when the server returns to the listed address
			delete(p.found, string(s.ID))
		}
	}
	return servers
}

// nowhere returns an address for a member whose address now belongs to another one. Nobody will ever
// be there. The log and Raft's configuration allow each address only once.
func nowhere(id string) string { return id + ".invalid:1" }

// releaseAddress removes an address in the log from a member that is no longer there, if the registering
// member answers there now. Otherwise two members that exchange their addresses would wait for each
// other.
func (c *proposer) releaseAddress(ctx context.Context, m membership.Member) error {
	p := c.Placement()
	for _, o := range p.Members {
		if o.Address != m.Address || o.ID == m.ID || !c.answersAt(m.ID, m.Address) {
			continue
		}
		o.Address = nowhere(o.ID)
		types, _ := p.TypesOf(o)
		b, err := membership.Encode(membership.Command{At: time.Now().UnixMilli(), Register: &membership.Register{Member: o, Seen: o.Incarnation, Starts: []uint64{o.Start}, Types: types}})
		if err == nil {
			_, err = c.enterLog(ctx, b)
		}
		return err
	}
	return nil
}

// byID makes Raft dial the other members by their ids. For this member it returns the address that
// the others see.
type byID struct{ *local }

func (c byID) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	if string(id) == c.cfg.Self.ID {
		return raft.ServerAddress(c.cfg.Self.Address), nil
	}
	return raft.ServerAddress(id), nil
}

// answersAt reports whether a member answers at an address. The connection proves its id.
func (c *local) answersAt(id, addr string) bool {
	if id == c.cfg.Self.ID {
		return addr == c.cfg.Self.Address
	}
	_, err := c.statusOfMember(id, addr)
	return err == nil
}

// statusOfMember returns the status of a member at an address, if it answers immediately.
func (c *local) statusOfMember(id, addr string) (Status, error) {
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat/2)
	defer done()
	return readStatus(c.cfg.Requests.RequestAt(ctx, addr, id, KindStatus, nil))
}

// meet notes that a server of the Raft group is at another address than before, if it answers there
// and no longer at the old one.
func (c *local) meet(id, addr string) {
	s, ok := c.server(id)
	if !ok || id == c.cfg.Self.ID || string(s.Address) == addr || c.answersAt(id, string(s.Address)) || !c.answersAt(id, addr) {
		return
	}
	c.log.Info("found a member at another address", "member", id, "address", addr, "before", string(s.Address))
	for _, s := range c.configured() {
		if string(s.ID) == id {
			c.places.set(s, addr)
		}
	}
}

// search asks for other members at all addresses where they may be, and at those that the members
// there name. It returns the addresses that answer.
func (c *local) search(ctx context.Context) (answer []string) {
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat)
	defer done()
	var mu sync.Mutex
	var wg sync.WaitGroup
	asked := map[string]bool{c.cfg.Self.Address: true}
	var ask func(addrs []string)
	ask = func(addrs []string) {
		mu.Lock()
		defer mu.Unlock()
		for _, addr := range addrs {
			if asked[addr] {
				continue
			}
			asked[addr] = true
			wg.Go(func() {
				s, err := c.statusAt(ctx, addr)
				if err != nil || s.ClusterName != c.cfg.ClusterName || s.ClusterID != "" && !c.isOwn(s) {
					return
				}
				mu.Lock()
				answer = append(answer, addr)
				mu.Unlock()
				var others []string
				for _, x := range s.Servers {
					others = append(others, x.Address)
				}
				ask(others)
				c.meet(s.Member, addr)
			})
		}
	}
	ask(c.known())
	wg.Wait()
	slices.Sort(answer)
	return answer
}
