package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"

	"chainmail/bench/load"
	"chainmail/client"
	"chainmail/internal/api"
	"chainmail/internal/batch"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
	"chainmail/topic"
)

// outsideCaller is one interface of the cluster. Its methods are safe for concurrent use. Those that
// return a number return that of the keys or events.
type outsideCaller interface {
	fmt.Stringer
	put(key, text string) error
	get(key string) (string, error)
	list(prefix string) (int, error)
	find(group int64) (int, error)
	publish(records []topic.Record[string]) error
	read(limit int) (int, error)
	start(id, text string) error
	save() (int, error)
	restore(keys []snapshot.Key) (int, error)
}

const noLimit = -1

// countItems counts items until the first error, or until it has reached limit.
func countItems[T any](items iter.Seq2[T, error], limit int) (n int, _ error) {
	for _, err := range items {
		n++
		if err != nil || n == limit {
			return n, err
		}
	}
	return n, nil
}

// goCaller uses package client. That has no snapshots, so it does the least that a program would do
// in their place.
type goCaller struct{ *client.Client }

func dialGoCaller(a *agents) (*goCaller, error) {
	c, err := client.Dial(context.Background(), client.Config{Members: []string{a.configs["m1"].Cluster}})
	return &goCaller{c}, err
}

func (*goCaller) String() string { return "go" }

func (c *goCaller) put(key, text string) error {
	_, err := c.KV().Put(context.Background(), key, []byte(text))
	return err
}

func (c *goCaller) get(key string) (string, error) {
	value, _, err := c.KV().Get(context.Background(), key)
	return string(value), err
}

func (c *goCaller) list(prefix string) (int, error) {
	return countItems(notes.List(context.Background(), c, prefix), noLimit)
}

func (c *goCaller) find(group int64) (int, error) {
	return countItems(byGroup.Find(context.Background(), c, group), noLimit)
}

func (c *goCaller) publish(records []topic.Record[string]) error {
	return texts.PublishBatch(context.Background(), c, records)
}

func (c *goCaller) read(limit int) (int, error) {
	return countItems(texts.Read(context.Background(), c, nil), limit)
}

func (c *goCaller) start(id, text string) error {
	return lengths.Start(context.Background(), c, id, text)
}

func (c *goCaller) save() (int, error) { return c.list("") }

func (c *goCaller) restore(keys []snapshot.Key) (int, error) {
	const inFlight = 256 // as many as a restore, which also waits for an overloaded owner
	return len(keys), inParallel(inFlight, len(keys), func(i int) error {
		return whenAccepted(func() error {
			_, err := c.KV().Put(context.Background(), keys[i].Key, keys[i].Pages[valuePage])
			return err
		})
	})
}

// httpAPICaller sends each request to a random member, as a load balancer would.
type httpAPICaller struct {
	agents  *agents
	clients []*api.Client
}

func newHTTPAPICaller(a *agents) httpAPICaller {
	c := httpAPICaller{agents: a}
	for _, id := range founders {
		c.clients = append(c.clients, api.NewClient([]string{a.configs[id].HTTP}, "", nil))
	}
	return c
}

func (httpAPICaller) String() string { return "http" }

func (c httpAPICaller) client() *api.Client { return c.clients[rand.IntN(len(c.clients))] }

func (c httpAPICaller) keyURL(key string) string {
	return c.agents.keyURL(founders[rand.IntN(len(founders))], key)
}

func (c httpAPICaller) put(key, text string) error {
	body := bytes.NewReader([]byte(`{"value":"` + text + `"}`))
	_, err := load.ReadResponse(httpCaller.Post(c.keyURL(key)+"/put", "application/json", body))
	return err
}

func (c httpAPICaller) get(key string) (string, error) {
	var answer struct{ Value string }
	body, err := load.ReadResponse(httpCaller.Get(c.keyURL(key) + "/get"))
	err = cmp.Or(err, json.Unmarshal(body, &answer))
	return answer.Value, err
}

func (c httpAPICaller) list(prefix string) (n int, err error) {
	err = c.client().Each(context.Background(), notes.Name(), prefix, func(api.Item) error {
		n++
		return nil
	})
	return n, err
}

func (c httpAPICaller) find(group int64) (int, error) {
	q := url.Values{"value": {fmt.Sprint(group)}, "limit": {"1000"}}
	page, err := api.Find.At(notes.Name(), "group").Query(q).Call(context.Background(), c.client(), nil)
	return len(page.Hits), err
}

func (c httpAPICaller) publish(records []topic.Record[string]) error {
	body, err := json.Marshal(records)
	if err != nil {
		return err
	}
	target := c.client().Endpoints()[0] + api.Publish.At(texts.Name()).Path()
	_, err = load.ReadResponse(httpCaller.Post(target, "application/json", bytes.NewReader(body)))
	return err
}

// read does not decode the events. That would slow it down, so that the members' idle time would dominate.
func (c httpAPICaller) read(limit int) (n int, _ error) {
	body, err := c.client().Stream(context.Background(), "/v1/topics/"+texts.Name()+"/read")
	if err != nil {
		return 0, err
	}
	defer body.Close()
	lines := bufio.NewScanner(body)
	lines.Buffer(make([]byte, bufferBytes), bufferBytes)
	for n < limit && lines.Scan() {
		if bytes.HasPrefix(lines.Bytes(), []byte(`data: {"partition"`)) {
			n++
		}
	}
	return n, lines.Err()
}

func (c httpAPICaller) start(id, text string) error {
	return c.client().Ask(context.Background(), lengths.Name(), id, "start", false, text, nil)
}

func (c httpAPICaller) save() (n int, _ error) {
	for q := (raw.SnapshotQuery{Types: []string{notes.Name()}}); ; {
		page, err := c.client().Snapshot(context.Background(), snapshot.NewQuery(q, nil), upgrade.Supported().Newest)
		n += len(page.Keys)
		if err != nil || !page.More {
			return n, err
		}
		q.From = page.Next
	}
}

func (c httpAPICaller) restore(keys []snapshot.Key) (int, error) {
	var written atomic.Int64
	all := func(yield func(snapshot.Key, error) bool) {
		for i := 0; i < len(keys) && yield(keys[i], nil); i++ {
		}
	}
	err := batch.Send(context.Background(), all, snapshot.Size, func(ctx context.Context, batch []snapshot.Key) error {
		out, err := c.client().Restore(ctx, batch, 1, "", api.RestoreOptions{})
		written.Add(int64(out.Written))
		return err
	})
	return int(written.Load()), err
}

// commandCaller starts the program cluster for each call.
type commandCaller struct{ agents *agents }

func (commandCaller) String() string { return "command" }

func (c commandCaller) run(args ...string) ([]byte, error) {
	out, _, err := c.agents.runCommand("m1", "", args)
	return out, err
}

// countLines runs a command that prints a line for each item.
func (c commandCaller) countLines(args ...string) (int, error) {
	out, err := c.run(append(args, "--format", "ndjson")...)
	return bytes.Count(out, []byte("\n")), err
}

func (c commandCaller) put(key, text string) error {
	_, err := c.run("kv", "put", key, text)
	return err
}

func (c commandCaller) get(key string) (string, error) {
	out, err := c.run("kv", "get", key)
	return string(out), err
}

func (c commandCaller) list(prefix string) (int, error) {
	return c.countLines("actors", "list", notes.Name(), "--prefix", prefix, "--limit", "0")
}

func (c commandCaller) find(group int64) (int, error) {
	return c.countLines("index", "find", notes.Name(), "group", fmt.Sprint(group), "--limit", "0")
}

func (c commandCaller) publish(records []topic.Record[string]) error {
	_, err := c.run("topic", "publish", texts.Name(), records[0].Key, strconv.Quote(records[0].Value))
	return err
}

func (c commandCaller) read(limit int) (int, error) {
	return c.countLines("topic", "read", texts.Name(), "--limit", strconv.Itoa(limit))
}

func (c commandCaller) start(id, text string) error {
	_, err := c.run("workflow", "start", lengths.Name(), id, strconv.Quote(text))
	return err
}

func (c commandCaller) snapshotFile() string { return filepath.Join(c.agents.dir, "snapshot") }

func (c commandCaller) save() (int, error) {
	var saved struct{ Types []struct{ Keys int } }
	out, err := c.run("snapshot", "save", c.snapshotFile(), "--overwrite", "--type", notes.Name(), "--format", "json")
	if err := cmp.Or(err, json.Unmarshal(out, &saved)); err != nil || len(saved.Types) == 0 {
		return 0, err
	}
	return saved.Types[0].Keys, nil
}

func (c commandCaller) restore(keys []snapshot.Key) (int, error) {
	var file bytes.Buffer
	w := snapshot.NewWriter(&file, snapshot.Head{ID: keys[0].Key, SavedTypes: []string{keys[0].Type}}, nil)
	page := snapshot.Page{SnapshotPage: raw.SnapshotPage{Keys: keys}}
	if err := cmp.Or(w.Write(&page), w.Close()); err != nil {
		return 0, err
	}
	if err := os.WriteFile(c.snapshotFile(), file.Bytes(), 0o600); err != nil {
		return 0, err
	}
	var restored struct{ Written int }
	out, err := c.run("snapshot", "restore", c.snapshotFile(), "--format", "json")
	err = cmp.Or(err, json.Unmarshal(out, &restored))
	return restored.Written, err
}
