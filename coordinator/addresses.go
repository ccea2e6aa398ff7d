package coordinator

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
)

// Raft's configuration has an address for each server, and only a leader can change it. If most
// voters get new addresses at the same time, they must find each other before they can elect a
// leader. Raft therefore dials members by ID, and each member keeps its own table of the addresses
// at which it has found the others.
//
// An address that somebody reports is only a hint. It is used only after a connection to it has
// authenticated the expected member ID. Raft's connections check the ID again; see layer.Dial.

// addressBook overrides the addresses in Raft's configuration for servers that have moved.
type addressBook struct {
	self     membership.Member
	mu       sync.Mutex
	found    map[string]addressOverride // verified addresses, by member ID
	reported map[string]string          // unverified addresses that servers have reported; search tries them
}

// addressOverride is the new address of a server. addr is where the server was found, and listed is
// the address that Raft's configuration had at that time. The override is dropped when the
// configured address changes.
type addressOverride struct{ addr, listed string }

func (p *addressBook) set(s raft.Server, addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.found == nil {
		p.found = map[string]addressOverride{}
	}
	p.found[string(s.ID)] = addressOverride{addr, string(s.Address)}
}

// remove drops the override for a server, so that its address in Raft's configuration applies
// again.
func (p *addressBook) remove(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.found, id)
}

// prune drops the addresses of the servers that have left.
func (p *addressBook) prune(hasLeft func(id string) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.found, func(id string, _ addressOverride) bool { return hasLeft(id) })
	maps.DeleteFunc(p.reported, func(id, _ string) bool { return hasLeft(id) })
}

// addHint records the address that a Raft server reports for itself, unverified, as a place to
// look for it later.
func (p *addressBook) addHint(id, addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.reported == nil {
		p.reported = map[string]string{}
	}
	p.reported[id] = addr
}

// hints returns the unverified addresses that Raft servers have reported for themselves, as places
// to look for them.
func (p *addressBook) hints() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.reported))
}

// apply updates servers in place with the new addresses of those that have moved, and returns
// servers.
func (p *addressBook) apply(servers []raft.Server) []raft.Server {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, s := range servers {
		id := string(s.ID)
		listed := string(s.Address)
		override, hasOverride := p.found[id]
		// A leader that lists another address has newer information, unless that is a placeholder.
		isCurrent := override.listed == listed || placeholderAddress(id) == listed
		switch {
		case id == p.self.ID:
			servers[i].Address = raft.ServerAddress(p.self.Address)
		case hasOverride && isCurrent:
			servers[i].Address = raft.ServerAddress(override.addr)
		default: // drop a stale override, or it would apply again if the old address returns
			delete(p.found, id)
		}
	}
	return servers
}

// placeholderAddress returns an unresolvable address for a member whose address another member
// has taken over. It is needed because addresses must be unique, both in the placement and in
// Raft's configuration.
func placeholderAddress(id string) string { return id + ".invalid:1" }

// releaseAddress frees the address of the registering member m if the placement lists it for
// another member, but m answers there now. The other member gets a placeholder address. Without
// this, two members that swap their addresses would wait for each other forever.
func (c *proposer) releaseAddress(ctx context.Context, m membership.Member) error {
	p := c.Placement()
	for _, o := range p.Members {
		if o.Address != m.Address || o.ID == m.ID || !c.answersAt(m.ID, m.Address) {
			continue
		}
		// Repeat the other member's registration, so that its process stays the listed one.
		o.Address = placeholderAddress(o.ID)
		types, _ := p.TypesOf(o)
		r := membership.Register{Member: o, Seen: o.Incarnation, Starts: []uint64{o.Start, o.Nonce}, Types: types}
		b, err := command.Encode(membership.Command{At: time.Now().UnixMilli(), Register: &r})
		if err == nil {
			_, err = c.appendToLog(ctx, b)
		}
		return err
	}
	return nil
}

// byID is a raft.ServerAddressProvider that makes Raft dial the other members by ID. For this
// member, it returns the advertised address.
type byID struct{ *local }

func (c byID) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	if string(id) == c.cfg.Self.ID {
		return raft.ServerAddress(c.cfg.Self.Address), nil
	}
	return raft.ServerAddress(id), nil
}

// answersAt reports whether the member with the given ID answers at an address. The connection
// authenticates the ID.
func (c *discovery) answersAt(id, addr string) bool {
	if id == c.cfg.Self.ID {
		return addr == c.cfg.Self.Address
	}
	_, err := c.statusOfServer(c.ctx, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(addr)})
	return err == nil
}

// takesPartAt reports whether the process at an address has the given member ID and can take part
// in Raft. A process whose gate is closed cannot, and may be a duplicate of a member that runs
// elsewhere. During the first election of a cluster it counts, because a vote request opens its
// gate.
func (c *discovery) takesPartAt(id, addr string) bool {
	s, err := c.statusOfServer(c.ctx, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(addr)})
	return err == nil && (!s.Empty || c.raft.LastIndex() == bootstrapIndex)
}

// recordNewAddress records a new address for a server of the Raft group, if the server takes part
// in Raft there and no longer at its old address.
func (c *discovery) recordNewAddress(id, addr string) {
	s, ok := c.server(id)
	if !ok || id == c.cfg.Self.ID || string(s.Address) == addr {
		return
	}
	// The old address has priority, so that a duplicate cannot divert a running member's messages.
	hasMoved := !c.takesPartAt(id, string(s.Address)) && c.takesPartAt(id, addr)
	if !hasMoved {
		return
	}
	c.log.Info("found a member at another address", "member", id, "address", addr, "before", string(s.Address))
	for _, s := range c.configured() {
		if string(s.ID) == id {
			c.addresses.set(s, addr)
		}
	}
}

// search looks for members that have moved to new addresses. It requests the status at all known
// addresses and, recursively, at the addresses in the responses. It records servers that have
// moved, and returns the addresses that responded.
func (c *discovery) search(ctx context.Context) (responders []string) {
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
				// Another cluster may use the same member IDs, so its addresses must not be
				// recorded.
				isForeign := s.ClusterName != c.cfg.ClusterName || s.ClusterID != "" && !c.isOwn(s)
				if err != nil || isForeign {
					return
				}
				mu.Lock()
				responders = append(responders, addr)
				mu.Unlock()
				var others []string
				for _, x := range s.Servers {
					others = append(others, x.Address)
				}
				ask(others)
				c.recordNewAddress(s.Member, addr)
			})
		}
	}
	ask(c.knownAddresses())
	wg.Wait()
	slices.Sort(responders)
	return responders
}
