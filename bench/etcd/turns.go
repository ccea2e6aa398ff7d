package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"chainmail/bench/load"
)

// serveTurns starts servers in dir, fills them, and serves the turns of the bench.
func serveTurns(dir, keysText, valueBytesText string) error {
	keys, keysErr := strconv.Atoi(keysText)
	valueBytes, bytesErr := strconv.Atoi(valueBytesText)
	if err := errors.Join(keysErr, bytesErr); err != nil {
		return err
	}
	c, err := startCluster(dir, "", maxConn)
	if err != nil {
		return err
	}
	defer c.stop()
	if err := c.fill(keys, valueBytes); err != nil {
		return err
	}
	const inFlight = 256
	web := &http.Client{Timeout: waitTimeout, Transport: &http.Transport{MaxIdleConnsPerHost: inFlight}}
	s := load.Store{Go: c, HTTP: gateway{web, c.leader}, Keys: keys}
	for _, server := range c.servers {
		s.PIDs = append(s.PIDs, server.Process.Pid)
	}
	return s.Serve(os.Stdin, os.Stdout)
}

func (c *cluster) fill(keys, valueBytes int) error {
	const maxTxnOps = 128 // etcd's default
	for next := 0; next < keys; {
		var puts []clientv3.Op
		for ; next < keys && len(puts) < maxTxnOps; next++ {
			puts = append(puts, clientv3.OpPut(load.Key(next), string(load.RandomBytes(valueBytes))))
		}
		if _, err := c.clients[0].Txn(context.Background()).Then(puts...).Commit(); err != nil {
			return fmt.Errorf("fill up to key %d: %w", next, err)
		}
	}
	return nil
}

func (c *cluster) Put(key string, value []byte) error {
	_, err := c.clients[rand.IntN(len(c.clients))].Put(context.Background(), key, string(value))
	return err
}

func (c *cluster) Get(key string) error {
	r, err := c.clients[rand.IntN(len(c.clients))].Get(context.Background(), key)
	if err == nil && len(r.Kvs) == 0 {
		return fmt.Errorf("key %s does not exist", key)
	}
	return err
}

// gateway calls the JSON gateway of one server.
type gateway struct {
	client *http.Client
	url    string
}

func (g gateway) Put(key string, value []byte) error {
	_, err := g.post("put", map[string][]byte{"key": []byte(key), "value": value})
	return err
}

func (g gateway) Get(key string) error {
	answer, err := g.post("range", map[string][]byte{"key": []byte(key)})
	if err == nil && !bytes.Contains(answer, []byte(`"kvs"`)) {
		return fmt.Errorf("key %s does not exist", key)
	}
	return err
}

func (g gateway) post(method string, request map[string][]byte) ([]byte, error) {
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	return load.ReadResponse(g.client.Post(g.url+"/v3/kv/"+method, "application/json", bytes.NewReader(body)))
}
