package inprocess

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"testing"

	"chainmail"
	"chainmail/engine/store"
	"chainmail/internal/test/pgtest"
	"chainmail/transport"
)

// The database of all members is restored from an old dump while they are down. Each one refuses to start,
// until the statement from its error has given up the lost writes.
func TestSharedDatabaseGoesBack(t *testing.T) {
	t.Parallel()
	srv := pgtest.Start(t)
	g := newGroup(t)
	nodes, configs := g.durableCluster(func(c *chainmail.Config) { c.Store, c.StoreDSN = chainmail.StorePostgres, srv.DSN() })
	sums := write(t, nodes[0], 5)
	dump := must(srv.Dump())
	write(t, nodes[0], 5)
	closeAll(t, nodes)
	run := func(sql []byte) {
		t.Helper()
		if err := srv.Load(sql); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range configs {
		run(fmt.Appendf(nil, `DROP SCHEMA "chainmail/%s/%s" CASCADE`, cmp.Or(c.ClusterName, transport.DefaultCluster), c.NodeID))
	}
	run(dump)
	for _, c := range configs {
		_, err := g.tryLaunch(c)
		if !errors.Is(err, store.ErrDamaged) {
			t.Fatalf("%s: got %v, want ErrDamaged", c.NodeID, err)
		}
		run([]byte(regexp.MustCompile("`(UPDATE .*)`").FindStringSubmatch(err.Error())[1]))
	}
	for i, c := range configs {
		nodes[i] = g.launch(c)
	}
	ready(t, nodes...)
	check(t, nodes[0], sums)
}
