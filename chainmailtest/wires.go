package chainmailtest

import "time"

// Network connects members in memory, for tests that start their members themselves. A Cluster has
// its own. Data that is sent over a broken link waits until the link works again. As with TCP,
// nothing is lost and no connection is reset.
type Network struct{ n *network }

// NewNetwork returns a network without hosts. All its links work.
func NewNetwork() *Network { return &Network{newNetwork()} }

// Host is one process's access to a Network. Set it as that process's chainmail.Config.Network.
type Host struct{ *host }

// Host returns a Host for a process that listens at Address(name). Each start of a process needs a
// new Host.
func (n *Network) Host(name string) *Host { return &Host{n.n.host(name)} }

// Address returns the listen address of the host with the given name.
func Address(name string) string { return address(name) }

// Kill closes everything that the process has open, like a kernel when a process ends. Close its
// node afterwards.
func (h *Host) Kill() { h.kill() }

// Cut breaks the link from one host to another, or repairs it if broken is false. The other
// direction does not change.
func (n *Network) Cut(from, to string, broken bool) {
	n.n.change(func() { n.n.cut[way{from, to}] = broken })
}

// Delay makes everything that one host sends to another arrive later by d.
func (n *Network) Delay(from, to string, d time.Duration) {
	n.n.change(func() { n.n.delay[way{from, to}] = d })
}
