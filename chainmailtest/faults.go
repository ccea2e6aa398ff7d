package chainmailtest

import "time"

// kill kills a member, without a handover.
func (c *Cluster) kill(i int) {
	c.t.Helper()
	if err := c.net.Kill(c.markDead(i).id); err != nil {
		c.t.Errorf("chainmailtest: %v", err)
	}
}

// markDead stops Any from returning member i, and returns that member.
func (c *Cluster) markDead(i int) *member {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members[i].dead = true
	return c.members[i]
}

// Stop stops members one after the other with Node.Close, as a planned restart does. Each member
// hands its keys over first and stays on the ring. Restart starts it again. After Stop and Kill,
// call Settle if the other members must have noticed.
func (c *Cluster) Stop(which ...int) {
	c.t.Helper()
	c.checkIndexes("Stop", which...)
	for _, i := range which {
		if c.all()[i].dead {
			continue
		}
		m := c.markDead(i)
		if err := m.node.Close(); err != nil {
			c.t.Errorf("chainmailtest: close %s: %v", m.id, err)
		}
		c.net.Kill(m.id) // for the connections that are left
	}
}

// Kill ends members like SIGKILL. Their connections are closed and their in-memory state is lost.
// With Options.Durable, their data directories are kept. Calls that they were handling have an
// unknown outcome. The contexts of their handlers are canceled, and nothing that those handlers do
// afterwards has an effect.
func (c *Cluster) Kill(which ...int) {
	c.t.Helper()
	c.checkIndexes("Kill", which...)
	for _, i := range which {
		c.kill(i)
	}
}

// Restart starts members again, at their addresses and with their directories. A running member is
// killed first. Restart does not wait until they serve: call Settle for that.
func (c *Cluster) Restart(which ...int) {
	c.t.Helper()
	c.checkIndexes("Restart", which...)
	for _, i := range which {
		if !c.all()[i].dead {
			c.kill(i)
		}
	}
	for _, i := range which {
		c.start(i)
	}
}

// Pause delays everything that members send and receive, like SIGSTOP. No connection is closed.
// Calls through the paused member itself still run, but wait for the other members.
func (c *Cluster) Pause(which ...int) { c.t.Helper(); c.pause("Pause", true, which) }

// Resume ends Pause and delivers the delayed data.
func (c *Cluster) Resume(which ...int) { c.t.Helper(); c.pause("Resume", false, which) }

func (c *Cluster) pause(what string, on bool, which []int) {
	c.t.Helper()
	c.checkIndexes(what, which...)
	var names []string
	c.mu.Lock()
	for _, i := range which {
		c.members[i].paused = on
		names = append(names, c.members[i].id)
	}
	c.mu.Unlock()
	c.net.change(func() {
		for _, name := range names {
			c.net.paused[name] = on
		}
	})
}

// Partition separates all members in a from all members in b, in both directions. Data on existing
// connections is delayed, and new connections wait. None is reset.
func (c *Cluster) Partition(a, b []int) {
	c.t.Helper()
	c.checkIndexes("Partition", a...)
	c.checkIndexes("Partition", b...)
	all := c.all()
	c.net.change(func() {
		for _, i := range a {
			for _, j := range b {
				c.net.cut[link{all[i].id, all[j].id}] = true
				c.net.cut[link{all[j].id, all[i].id}] = true
			}
		}
	})
}

// Cut delays everything that one member sends to another until Heal. The other direction still
// works.
func (c *Cluster) Cut(from, to int) {
	c.t.Helper()
	c.checkIndexes("Cut", from, to)
	all := c.all()
	c.net.Cut(all[from].id, all[to].id, true)
}

// Delay makes everything that one member sends to another arrive later by d.
func (c *Cluster) Delay(from, to int, d time.Duration) {
	c.t.Helper()
	c.checkIndexes("Delay", from, to)
	if d < 0 {
		c.t.Fatalf("chainmailtest: Delay by %s: the time must not be negative", d)
	}
	all := c.all()
	c.net.Delay(all[from].id, all[to].id, d)
}

// Limit limits what each existing member sends, and what it receives, to the given number of bytes per
// second. 0 means no limit.
func (c *Cluster) Limit(bytesPerSecond int64) {
	c.t.Helper()
	if bytesPerSecond < 0 {
		c.t.Fatalf("chainmailtest: Limit to %d: the rate must not be negative", bytesPerSecond)
	}
	for i := range c.Len() {
		for _, d := range c.directions(i) {
			d.mu.Lock()
			d.bytesPerSecond = bytesPerSecond
			d.mu.Unlock()
		}
	}
}

// Traffic returns the number of bytes that a member has sent and received in all its starts.
func (c *Cluster) Traffic(i int) (sent, received int64) {
	c.t.Helper()
	c.checkIndexes("Traffic", i)
	var bytes [2]int64
	for k, d := range c.directions(i) {
		d.mu.Lock()
		bytes[k] = d.bytes
		d.mu.Unlock()
	}
	return bytes[0], bytes[1]
}

func (c *Cluster) directions(i int) [2]*direction {
	id := c.all()[i].id
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	return [2]*direction{&c.net.cardOf(id).out, &c.net.cardOf(id).in}
}

// Heal ends all partitions, cuts and delays, and delivers the delayed data. Paused members stay
// paused.
func (c *Cluster) Heal() {
	c.net.change(func() {
		clear(c.net.cut)
		clear(c.net.delay)
	})
}
