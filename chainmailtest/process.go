package chainmailtest

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"

	"chainmail"
	"chainmail/internal/machine"
	internalmember "chainmail/internal/member"
)

// process is one start of a member.
type process struct {
	host *host
	node *chainmail.Node
}

// Start starts a member on a host, and returns the result of chainmail.Start. The member has the
// host's name as its ID, listens at Address(host) without TLS, and keeps its data in Dir(host).
// edit, if not nil, may modify that configuration.
func (n *Network) Start(host string, edit func(*chainmail.Config)) (*chainmail.Node, error) {
	h := n.host(host)
	cfg := chainmail.Config{
		NodeID:   host,
		BindAddr: Address(host),
		DataDir:  n.Dir(host),
		TLS:      chainmail.TLS{Mode: chainmail.TLSInsecure},
	}
	*machine.Of(&cfg) = machine.Machine{
		Network:           h,
		Memory:            unlimitedMemory{},
		RaftCommitTimeout: currentTiming().commit,
	}
	if edit != nil {
		edit(&cfg)
	}
	node, err := chainmail.Start(n.ctx, cfg)
	if err != nil {
		h.kill()
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.processes[host] = process{h, node}
	return node, nil
}

// Dir returns the default data directory of a host. It is deleted when the test ends.
func (n *Network) Dir(host string) string { return filepath.Join(n.dir, host) }

// Node returns the last member that was started on a host, even if it has ended, or nil.
func (n *Network) Node(host string) *chainmail.Node { return n.processOn(host).node }

// Kill ends the members on the given hosts at the same instant, like SIGKILL. It skips hosts
// without a member. It returns the errors of releasing the members' resources.
func (n *Network) Kill(hosts ...string) error {
	// All connections are closed first, so that no member can tell another that it stops.
	var killed []process
	for _, host := range hosts {
		if p := n.processOn(host); p.node != nil {
			p.host.kill()
			killed = append(killed, p)
		}
	}
	errs := make([]error, len(killed))
	var wg sync.WaitGroup
	for i, p := range killed {
		wg.Go(func() {
			if err := internalmember.Of(p.node).Crash(); err != nil {
				errs[i] = fmt.Errorf("close %s: %w", p.host.name, err)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (n *Network) killAll() error {
	n.mu.Lock()
	hosts := slices.Sorted(maps.Keys(n.processes))
	n.mu.Unlock()
	return n.Kill(hosts...)
}

func (n *Network) processOn(host string) process {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.processes[host]
}

// unlimitedMemory makes members independent of the process that they share, and of its cgroup.
type unlimitedMemory struct{}

func (unlimitedMemory) Usage() (used, limit uint64) { return 0, 0 }
