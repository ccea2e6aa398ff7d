// Command consumer has an actor that reads a file row by row and counts, even if its member dies.
package main

import (
	"bytes"
	"context"
	"encoding/csv"
	"fmt"
	"log"
	"maps"
	"slices"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/cmd/cluster/demo/navaids"
	"chainmail/examples/internal/local"
)

const (
	batch    = 100  // rows in one commit
	killFrom = 5000 // the offset at which the member is killed
)

// counts is the state: the offset in the file, and the counts so far. Both change in the same
// commit, so each row is counted exactly once.
type counts struct {
	Offset    int
	Types     actor.Map[string, int] // a page per entry: a batch replicates what it has changed
	Countries actor.Map[string, int]
	Done      bool
}

// input is the dependency of the consumer: the file, and a channel through which run follows it.
type input struct {
	rows     []row
	progress chan position // gets a value before each batch
}

// position tells which member is about to read a batch, and where the batch begins.
type position struct {
	member string
	offset int
}

var consumers = actor.NewType("consumer", actor.Options[counts]{Run: consume})

// start creates the key. From then on, its owner calls consume, the type's Run function, until that
// returns nil.
var start = actor.Handle(consumers, "start", func(context.Context, *counts, actor.None) (actor.None, error) {
	return actor.None{}, nil
})

// consume continues at the last commit of any earlier run.
func consume(ctx context.Context, self *actor.Self[counts]) error {
	in := actor.Dependency[*input](ctx)
	for end := false; !end; {
		var next position
		if err := self.Do(ctx, func(ctx context.Context, c *counts) error {
			next = position{actor.Current(ctx).Member(), c.Offset}
			return nil
		}); err != nil {
			return err
		}
		select {
		case in.progress <- next:
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := self.Do(ctx, func(_ context.Context, c *counts) error {
			countBatch(c, in.rows)
			end = c.Done
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// countBatch counts a batch. It starts at the offset in the state that it changes, so no row can be
// counted twice.
func countBatch(c *counts, rows []row) {
	to := min(c.Offset+batch, len(rows))
	for _, r := range rows[c.Offset:to] {
		n, _ := c.Types.Get(r.kind)
		c.Types.Set(r.kind, n+1)
		n, _ = c.Countries.Get(r.country)
		c.Countries.Set(r.country, n+1)
	}
	c.Offset = to
	c.Done = to == len(rows)
}

// result is what the actor has counted.
type result struct {
	Offset           int
	Types, Countries map[string]int
	Done             bool
}

var read = actor.Query(consumers, "read", func(_ context.Context, c *counts, _ actor.None) (result, error) {
	return result{c.Offset, maps.Collect(c.Types.All()), maps.Collect(c.Countries.All()), c.Done}, nil
})

type row struct{ kind, country string }

// parse parses the embedded file, which every member has.
func parse() []row {
	all, err := csv.NewReader(bytes.NewReader(navaids.CSV)).ReadAll()
	if err != nil {
		log.Fatal(err)
	}
	kind, country := slices.Index(all[0], "type"), slices.Index(all[0], "iso_country")
	var out []row
	for _, r := range all[1:] {
		out = append(out, row{r[kind], r[country]})
	}
	return out
}

// countDirectly counts the rows without an actor.
func countDirectly(rows []row) (types, countries map[string]int) {
	types = map[string]int{}
	countries = map[string]int{}
	for _, r := range rows {
		types[r.kind]++
		countries[r.country]++
	}
	return types, countries
}

func main() {
	ctx, done := context.WithTimeout(context.Background(), time.Minute)
	defer done()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	in := &input{rows: parse(), progress: make(chan position)}
	cfg := chainmail.Config{Types: []actor.Registered{consumers}, Dependencies: []any{in}, Store: chainmail.StoreMemory}
	nodes, err := local.Start(ctx, cfg, "a", "b", "c")
	if err != nil {
		return err
	}
	defer local.Close(nodes)
	fmt.Printf("the file has %d rows\n", len(in.rows))
	if _, err := start.Ask(ctx, nodes[0], "navaids", actor.None{}); err != nil {
		return err
	}
	killed, err := in.runUntil(ctx, func(p position) bool { return p.offset == killFrom })
	if err != nil {
		return err
	}
	fmt.Printf("rows up to %d are committed, the next are under way: their member is killed\n", killed.offset)
	for _, n := range nodes {
		if n.ID() == killed.member {
			n.Close() // without leaving
		}
	}
	resumed, err := in.runUntil(ctx, func(p position) bool { return p.member != killed.member })
	if err != nil {
		return err
	}
	ahead := resumed.offset - killed.offset // the batch under way was committed, or was not
	fmt.Printf("another member goes on where the last commit was: %v\n", ahead == 0 || ahead == batch)
	if _, err := in.runUntil(ctx, func(p position) bool { return p.offset >= len(in.rows)-batch }); err != nil {
		return err
	}
	return report(ctx, nodes, killed.member, in.rows)
}

// runUntil lets the consumer continue until it reaches a position that matches.
func (in *input) runUntil(ctx context.Context, matches func(position) bool) (position, error) {
	for {
		select {
		case p := <-in.progress:
			if matches(p) {
				return p, nil
			}
		case <-ctx.Done():
			return position{}, ctx.Err()
		}
	}
}

// report waits for the last batch and compares the counts.
func report(ctx context.Context, nodes []*chainmail.Node, killed string, rows []row) error {
	n := nodes[slices.IndexFunc(nodes, func(n *chainmail.Node) bool { return n.ID() != killed })]
	var got result
	for !got.Done {
		var err error
		if got, err = read.Ask(ctx, n, "navaids", actor.None{}); err != nil {
			return err
		}
	}
	types, countries := countDirectly(rows)
	fmt.Printf("counted %d rows of %d types in %d countries\n", got.Offset, len(got.Types), len(got.Countries))
	for _, t := range slices.Sorted(maps.Keys(got.Types)) {
		fmt.Printf("  %-8s %5d\n", t, got.Types[t])
	}
	if !maps.Equal(types, got.Types) || !maps.Equal(countries, got.Countries) {
		return fmt.Errorf("a straight count has %v and %v, the actor %v and %v", types, countries, got.Types, got.Countries)
	}
	fmt.Println("as a straight count of the file has them, by type and by country")
	return nil
}
