package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/hashicorp/go-hclog"

	"chainmail/engine/protocol"
	"chainmail/engine/store"
	backend "chainmail/engine/store/pebble"
	"chainmail/internal/actors/kinds"
	"chainmail/transport"
)

// fillBatchKeys is the number of keys in one write of fillStores.
const fillBatchKeys = 1000

// loaderVariable is the environment variable with another build of this program, whose partFill does the
// work of loadOnce. Only a build itself knows the format of its stores.
const loaderVariable = "CHAINMAIL_BENCH_LOADER"

// partFill measures nothing. It only fills the cache, which needs no quiet machine.
func partFill(keys int, dir string, members int, build string) (values, error) {
	if members != len(founders) && members != len(sixMembers) {
		return nil, fmt.Errorf("%d members; use 3, or 6 for runs that begin with a shrink", members)
	}
	loaded, err := loadOnce(keys, dir, build, sixMembers[:members])
	return values{"MB": float64(diskBytes(loaded)) / 1e6}, err
}

// loadOnce returns the directory of a stopped cluster with the given number of keys. Its members
// are the founders, or sixMembers. It is in the cache, or else beside dir, so that all parts of a
// run share it.
func loadOnce(keys int, dir, build string, ids []string) (string, error) {
	name := fmt.Sprintf("loaded-%d-%d-%d", keys, largeValueSize, len(ids))
	loaded := filepath.Join(cmp.Or(os.Getenv(cacheVariable), filepath.Dir(dir)), name)
	if _, err := os.Stat(loaded); err == nil {
		return loaded, nil
	}
	if loader := os.Getenv(loaderVariable); loader != "" {
		return loaded, loadWith(loader, "part", "fill", strconv.Itoa(keys), dir, strconv.Itoa(len(ids)), build)
	}
	partial := loaded + ".partial" // a later run must not use what an interrupted one has left
	if err := os.RemoveAll(partial); err != nil {
		return "", err
	}
	var err error
	if len(ids) == len(founders) {
		err = loadFounders(keys, partial, build)
	} else {
		err = loadSixMembers(keys, partial, build)
	}
	if err != nil {
		return "", err
	}
	return loaded, os.Rename(partial, loaded)
}

// loadWith runs partFill in another build of this program.
func loadWith(program string, args ...string) error {
	cmd := exec.Command(program, args...)
	cmd.Env = append(os.Environ(), loaderVariable+"=")
	c, err := startCommand(cmd)
	if err != nil {
		return err
	}
	err = c.Decode(new(values))
	return cmp.Or(c.stop(), err)
}

func loadFounders(keys int, dir, build string) error {
	a, err := startAgents(dir, build, founders)
	if err != nil {
		return err
	}
	defer a.stop()
	progress("loading %d keys", keys)
	if err := a.fillStores(keys); err != nil {
		return err
	}
	// The compactions that are left run now, and not in each copy.
	if err := a.start(founders...); err != nil {
		return err
	}
	_, err = a.awaitQuiet()
	return err
}

func loadSixMembers(keys int, dir, build string) error {
	a, err := startLoadedAgents(keys, dir, build, founders)
	if err != nil {
		return err
	}
	defer a.stop()
	progress("growing without calls")
	if err := a.add(grow.add...); err != nil {
		return err
	}
	if err := a.apply(grow); err != nil {
		return err
	}
	_, err = a.awaitQuiet()
	return err
}

// fillStores writes one key by a call, stops the founders, and writes similar keys directly into
// their stores. That takes a fifth of the time of calls. As with calls, they are in no token
// order, and pass through the WAL and compactions.
func (a *agents) fillStores(keys int) (err error) {
	if err := a.put("m1", key(0)); err != nil {
		return err
	}
	if _, err := a.awaitQuiet(); err != nil {
		return err
	}
	a.stop()
	var stores []*store.Store
	for _, id := range founders {
		s, openErr := a.openStore(id)
		if openErr != nil {
			return openErr
		}
		defer func() { err = cmp.Or(err, s.Close()) }()
		stores = append(stores, s)
	}
	first, err := stores[0].Get(protocol.Key{Type: kinds.KV, Name: key(0)})
	if err == nil && len(first.Pages) == 0 {
		err = fmt.Errorf("member m1 has not stored key %s", key(0))
	}
	for next := 1; err == nil && next < keys; {
		var puts []protocol.Put
		for ; next < keys && len(puts) < fillBatchKeys; next++ {
			puts = append(puts, putLike(first, next))
			if next%100_000 == 0 {
				progress("%d keys", next)
			}
		}
		err = inParallel(len(stores), len(stores), func(i int) error { return stores[i].Apply(context.Background(), puts, nil) })
	}
	return err
}

// openStore opens the store of a member that does not run.
func (a *agents) openStore(id string) (*store.Store, error) {
	dir := filepath.Join(a.configs[id].Data(), "copies")
	b, err := backend.Open(backend.Config{Dir: dir, Member: id, MemoryBytes: agentMemoryBytes, Logger: hclog.NewNullLogger()})
	if err != nil {
		return nil, err
	}
	s, _, err := store.Open(context.Background(), b, store.Owner{ClusterName: transport.DefaultCluster, Member: id}, protocol.Shards)
	return s, err
}

// putLike returns the first write of key i. It has the pages of the given copy, with another epoch
// and a new random value.
func putLike(first protocol.StoredCopy, i int) protocol.Put {
	stamp := first.Meta.Stamp
	stamp.Epoch.Member = founders[i%len(founders)]
	stamp.Epoch.Number += protocol.EpochNumber(uint64(i/protocol.Shards), 0)
	p := protocol.Put{Key: protocol.Key{Type: kinds.KV, Name: key(i)}, Full: true, Pages: slices.Clone(first.Pages)}
	p.Shard = protocol.ShardOf(p.Key, protocol.Shards)
	p.Meta = protocol.CopyMeta{Promised: stamp.Epoch, Stamp: stamp}
	for j := range p.Pages {
		page := &p.Pages[j]
		page.Stamp = stamp
		if protocol.IsStatePage(page.Name) {
			page.Data = randomValue()
			page.Sum = protocol.PageSum(page.Name, page.Data)
		}
	}
	p.After = protocol.Summarize(p.Meta, first.Changed, protocol.NewPages(p.Pages))
	return p
}
