package main

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"chainmail/actor"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
)

// mailIndex is the index of the types indexed and unique.
const mailIndex = "mail"

var (
	indexedCustomers = actor.NewType("indexed", actor.Options[customer]{})
	uniqueCustomers  = actor.NewType("unique", actor.Options[customer]{})

	_ = actor.Index(indexedCustomers, mailIndex, func(c *customer) []string { return []string{c.Mail} })
	_ = actor.Unique(uniqueCustomers, mailIndex, func(c *customer) []string { return []string{c.Mail} })

	bulkTypes = []actor.Registered{customers, indexedCustomers, uniqueCustomers}
)

// bulkRows returns the rows about a new cluster from a snapshot, and about the export by token.
func bulkRows() []row {
	const plain = "found 1000000 DIR customer"
	perKey := func(name, what string, ours source, beside string, theirs source, target float64) row {
		return row{name: "bulk/" + name, what: what, unit: "µs", less: true, ours: ours, beside: beside, theirs: theirs,
			target: target, slow: "3 minutes"}
	}
	found, export := source{plain, "found"}, source{plain, "export"}
	rows := []row{
		perKey("found/etcd", "a new cluster from a snapshot of 1 million keys: processor time per key, of the command and all members",
			found, "etcd", source{"etcd 1000000 DIR restore", "restore"}, 1/2.5),
		perKey("found", "the same", found, "a restore", source{"refill 100000 DIR customer", "restore"}, 8),
		perKey("export", "an export of these keys by token: processor time per row", export, "by key", source{plain, "export/key"}, 4),
		perKey("export/growth", "the same", export, "100,000 keys", source{"found 100000 DIR customer", "export"}, 1/maxTransferGrowth),
		perKey("export/copy", "the same", export, "PostgreSQL's COPY as JSON", source{"copy 1000000", "copy"}, 1.0/8),
	}
	for _, typ := range []string{"indexed", "unique"} {
		rows = append(rows, perKey("found/"+typ, "a new cluster from 1 million keys with one index, of the type "+typ,
			source{"found 1000000 DIR " + typ, "found"}, "a restore", source{"refill 20000 DIR " + typ, "restore"}, 8))
	}
	return rows
}

// startBulk writes a snapshot of customers, and starts the founders of a cluster for it.
func startBulk(keys int, dir, typ string, isUnformed bool) (a *agents, file string, err error) {
	file = filepath.Join(dir, "customers.snap")
	if err := writeSnapshot(file, typ, keys); err != nil {
		return nil, "", err
	}
	if a, err = newAgents(dir, ""); err != nil {
		return nil, "", err
	}
	a.memoryBytes = transferMemoryBytes
	a.types = "bulk"
	a.isUnformed = isUnformed
	return a, file, a.add(founders...)
}

// partFound founds a cluster from a snapshot. It also exports the type customer.
func partFound(keys int, dir, typ string) (values, error) {
	a, file, err := startBulk(keys, dir, typ, true)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	bootstrap := []string{"bootstrap", "--from", file}
	for _, id := range founders {
		bootstrap = append(bootstrap, "--voter", id+"="+a.configs[id].Cluster)
	}
	v := values{}
	if err := cmp.Or(a.measureEach(v, "found", keys, bootstrap...), a.checkCopies(keys)); err != nil || typ != customers.Name() {
		return v, err
	}
	export := []string{"actors", "export", typ, "--output", filepath.Join(dir, "out.jsonl"), "--order"}
	if err := a.measureEach(v, "export", keys, append(export, "token")...); err != nil {
		return nil, err
	}
	return v, a.measureEach(v, "export/key", keys, append(export, "key")...)
}

// partRefill restores a snapshot into an empty cluster that runs.
func partRefill(keys int, dir, typ string) (values, error) {
	a, file, err := startBulk(keys, dir, typ, false)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	v := values{}
	return v, cmp.Or(a.measureEach(v, "restore", keys, "snapshot", "restore", file), a.checkCopies(keys))
}

// measureEach runs a command, and adds the processor time for each key to v, and the elapsed time.
func (a *agents) measureEach(v values, name string, keys int, args ...string) error {
	used, err := a.measure(filepath.Base(name), func() error {
		defer func(began time.Time) { v[name+"/seconds"] = time.Since(began).Seconds() }(time.Now())
		return a.run(append(args, "--timeout", "1h")...)
	})
	v[name] = us(used.Processor) / float64(keys)
	return err
}

// writeSnapshot writes what an import and a save would, in a fraction of their time.
func writeSnapshot(path, typ string, keys int) error {
	types, err := host.TypesOf(bulkTypes)
	if err != nil {
		return err
	}
	d := types[slices.IndexFunc(types, func(d *host.Type) bool { return d.Name == typ })]
	h := snapshot.Head{ID: "bench", SavedTypes: []string{protocol.OutcomeType, kinds.Counter, kinds.KV, typ},
		ClusterVersion: upgrade.Supported().Newest}
	index := d.Index(mailIndex)
	if index != nil {
		marks := snapshot.IndexSetOf(new(membership.Placement), typ, []membership.Index{{Name: mailIndex, IsUnique: index.IsUnique}})
		h.Indexes = map[string]protocol.IndexSet{typ: marks}
	}
	type placed struct {
		token  uint64
		number int
	}
	order := make([]placed, keys)
	for i := range order {
		order[i] = placed{uint64(protocol.Key{Type: typ, Name: key(i)}.Token()), i}
	}
	slices.SortFunc(order, func(a, b placed) int { return cmp.Compare(a.token, b.token) })
	var page snapshot.Page
	for _, x := range order {
		pages, err := d.PagesOf(&host.Portable{State: []byte(customerJSON(x.number))}, 0)
		if err != nil {
			return err
		}
		if index != nil {
			value := index.Values(&customer{Mail: fmt.Sprintf("c%d@example.com", x.number)})[0]
			var token []byte
			if index.IsUnique {
				token = strconv.AppendUint(nil, x.token, 36)
			}
			maps.Copy(pages, map[string][]byte{protocol.TermPrefix + protocol.Term(mailIndex, value): token, string(h.Indexes[typ]): nil})
		}
		page.Keys = append(page.Keys, snapshot.Key{Type: typ, Key: key(x.number), Pages: pages})
	}
	page.Next.Token = math.MaxUint64
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	w := snapshot.NewWriter(f, h, nil)
	return cmp.Or(w.Write(&page), w.Close(), f.Close())
}
