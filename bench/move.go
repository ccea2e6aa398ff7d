package main

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/base64"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"chainmail/bench/load"
)

// partReplace replaces a member while there are no calls, and counts the work for each moved copy.
func partReplace(keys int, dir string) (values, error) {
	a, err := startLoadedAgents(keys, dir, "", founders)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	estimate, err := a.prepare(replace)
	if err != nil {
		return nil, err
	}
	var took time.Duration
	used, err := a.measure(replace.name, func() error {
		began := time.Now()
		err := a.apply(replace)
		took = time.Since(began)
		return err
	})
	if err != nil {
		return nil, err
	}
	movedBytes := used.Copies * float64(len(key(0))+largeValueSize)
	return values{
		"took":      took.Seconds(),
		"planned":   estimate.Duration.Seconds(),
		"reads":     used.RecordsRead / used.Copies,
		"written":   used.WrittenBytes / movedBytes,
		"wire":      used.WireBytes / movedBytes,
		"processor": us(used.Processor) / used.Copies,
		"rate":      used.Copies / took.Seconds(),
	}, a.checkCopies(keys)
}

// maxConnections is the number of connections of httpCaller to one member. A member with 128 MiB
// accepts 256, and the commands and the reads of metrics need some of them.
const maxConnections = 240

// httpCaller makes the calls. api.Client would hide failures by its retries.
// Calls that wait for one of its connections count as slow.
var httpCaller = &http.Client{Timeout: waitTimeout,
	Transport: &http.Transport{MaxConnsPerHost: maxConnections, MaxIdleConnsPerHost: maxConnections}}

func (a *agents) keyURL(member, key string) string {
	return "http://" + a.configs[member].HTTP + "/v1/actors/kv/" + key
}

func (a *agents) get(member, key string) error {
	_, err := load.ReadResponse(httpCaller.Get(a.keyURL(member, key) + "/get"))
	return err
}

func (a *agents) put(member, key string) error { return a.putValue(member, key, randomValue()) }

func (a *agents) putValue(member, key string, value []byte) error {
	body := fmt.Appendf(nil, `{"value_base64":"%s"}`, base64.StdEncoding.EncodeToString(value))
	_, err := load.ReadResponse(httpCaller.Post(a.keyURL(member, key)+"/put", "application/json", bytes.NewReader(body)))
	return err
}

// partRestart kills a member and starts it again.
func partRestart(keys int, dir string) (values, error) {
	a, err := startLoadedAgents(keys, dir, "", founders)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	if _, err := a.awaitQuiet(); err != nil {
		return nil, err
	}
	used, err := a.measure("restart", func() error {
		a.kill("m3")
		return a.start("m3")
	})
	return values{"reads": used.RecordsRead / float64(keys), "processor": us(used.Processor) / float64(keys)}, err
}

// partSnapshot saves a full snapshot and an incremental one, changes a thousandth of the keys, and saves another.
func partSnapshot(keys int, dir string) (values, error) {
	a, err := startLoadedAgents(keys, dir, "", founders)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	if _, err := a.awaitQuiet(); err != nil {
		return nil, err
	}
	file := filepath.Join(dir, "snapshot")
	full, err := a.measure("save", func() error { return a.run("snapshot", "save", file) })
	if err != nil {
		return nil, err
	}
	same, err := a.measure("save-unchanged", func() error { return a.run("snapshot", "save", file+"1", "--since", file) })
	fullFile, errFull := os.Stat(file)
	sameFile, errSame := os.Stat(file + "1")
	if err := cmp.Or(err, errFull, errSame); err != nil {
		return nil, err
	}
	if err := inParallel(loaders, keys/1000, func(i int) error { return a.put("m1", key(i)) }); err != nil {
		return nil, err
	}
	next, err := a.measure("save-since", func() error { return a.run("snapshot", "save", file+"2", "--since", file+"1") })
	n := float64(keys)
	return values{"reads": full.RecordsRead / n, "processor": us(full.Processor) / n, "since": next.RecordsRead / n,
		"unchanged": us(same.Processor) / n, "bytes": float64(fullFile.Size()), "unchanged-bytes": float64(sameFile.Size())}, err
}

// partRestore imports keys into an empty cluster, and restores its snapshot in another one.
func partRestore(keys int, dir string) (values, error) {
	from, err := startAgents(filepath.Join(dir, "from"), "", founders)
	if err != nil {
		return nil, err
	}
	defer from.stop()
	imported, err := from.importKeys(keys)
	if err != nil {
		return nil, err
	}
	file := filepath.Join(dir, "snapshot")
	if err := from.run("snapshot", "save", file); err != nil {
		return nil, err
	}
	from.stop()
	to, err := startAgents(filepath.Join(dir, "to"), "", founders)
	if err != nil {
		return nil, err
	}
	defer to.stop()
	restored, err := to.measureLoad(keys, "snapshot", "restore", file)
	return values{"import": imported, "restore": restored}, err
}

// importKeys runs "cluster kv import", and returns the keys per second.
func (a *agents) importKeys(keys int) (float64, error) {
	f, err := os.CreateTemp(a.dir, "export")
	if err != nil {
		return 0, err
	}
	defer os.Remove(f.Name())
	w := bufio.NewWriter(f)
	for i := range keys {
		fmt.Fprintf(w, `{"key":"%s","value_base64":"%s"}`+"\n", key(i), base64.StdEncoding.EncodeToString(randomValue()))
	}
	if err := cmp.Or(w.Flush(), f.Close()); err != nil {
		return 0, err
	}
	return a.measureLoad(keys, "kv", "import", f.Name())
}

// measureLoad runs a command that loads the keys of a file, and returns the keys per second.
func (a *agents) measureLoad(keys int, noun, verb, file string) (rate float64, err error) {
	_, err = a.measure(verb, func() error {
		began := time.Now()
		err := a.run(noun, verb, file)
		rate = float64(keys) / time.Since(began).Seconds()
		return err
	})
	return rate, cmp.Or(err, a.checkCopies(keys))
}
