package main

import (
	"bufio"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"chainmail/actor"
)

// customer is the state of a plain type, which has no index and no feed.
type customer struct {
	Name, Mail, City string
	Cents            int64
}

var customers = actor.NewType("customer", actor.Options[customer]{})

const (
	fewRowsPart  = "transfer 100000 DIR customer"
	manyRowsPart = "transfer 1000000 DIR customer"
	// transferMemoryBytes is the memory for which a member without a limit sizes its caches.
	transferMemoryBytes = 1 << 30
	// maxTransferGrowth is by how much the processor time per row may grow with ten times the rows.
	maxTransferGrowth = 1.2
	// maxMemoryGrowth allows for the buffers that few rows do not fill, and for the garbage collector.
	maxMemoryGrowth = 1.25
)

// transferRows returns the rows about cluster actors import and export.
func transferRows() []row {
	rows := []row{{name: "transfer/import", what: "100,000 rows of a type with four fields are imported", unit: "rows/s",
		ours: source{fewRowsPart, "import/rate"}, beside: "the same as values of kv",
		theirs: source{"transfer 100000 DIR kv", "import/rate"}, target: 0.8, slow: "4 minutes", slowRounds: 3}}
	for _, verb := range []string{"import", "export"} {
		grown := func(value, what, unit string, growth float64) row {
			return row{name: "transfer/1m/" + verb + "/" + value, what: "an " + verb + " of 1 million rows: " + what, unit: unit,
				less: true, ours: source{manyRowsPart, verb + "/" + value}, beside: "100,000 rows",
				theirs: source{fewRowsPart, verb + "/" + value}, target: 1 / growth, slow: "6 minutes"}
		}
		rows = append(rows, grown("per-row", "processor time per row, of the command and all members", "µs", maxTransferGrowth),
			grown("memory", "peak resident anonymous memory of the command", "MiB", maxMemoryGrowth))
	}
	return rows
}

// partTransfer imports rows of customers into an empty cluster, and exports them. typ is customer or kv.
func partTransfer(count int, dir, typ string) (values, error) {
	a, err := newAgents(dir, "")
	if err != nil {
		return nil, err
	}
	defer a.stop()
	a.memoryBytes = transferMemoryBytes
	if err := a.add(founders...); err != nil {
		return nil, err
	}
	in, out := filepath.Join(dir, "in.jsonl"), filepath.Join(dir, "out.jsonl")
	if err := writeCustomers(in, typ, count); err != nil {
		return nil, err
	}
	commands := [][]string{{"actors", "import", typ, in}, {"actors", "export", typ, "--output", out}}
	if typ == "kv" {
		commands = [][]string{{"kv", "import", in}, {"kv", "export", "--output", out}}
	}
	a.commandMemory = startRSSMonitor()
	defer a.commandMemory.stop()
	v := values{}
	for _, args := range commands {
		verb := args[1]
		used, err := a.measure(verb, func() error {
			began := time.Now()
			err := a.run(append(args, "--timeout", "1h")...)
			v[verb+"/rate"] = float64(count) / time.Since(began).Seconds()
			return err
		})
		if err != nil {
			return nil, err
		}
		v[verb+"/per-row"] = us(used.Processor) / float64(count)
		v[verb+"/memory"] = float64(a.commandMemory.takePeak()) / (1 << 20)
	}
	return v, a.checkCopies(count)
}

func writeCustomers(path, typ string, count int) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	line := `{"key":%q,"state":%s}` + "\n"
	if typ == "kv" {
		line = `{"key":%q,"value":%q}` + "\n"
	}
	w := bufio.NewWriter(f)
	for i := range count {
		fmt.Fprintf(w, line, key(i), customerJSON(i))
	}
	return cmp.Or(w.Flush(), f.Close())
}

func customerJSON(i int) string {
	return fmt.Sprintf(`{"Name":"Customer %d","Mail":"c%[1]d@example.com","City":"Oslo","Cents":%[1]d}`, i)
}
