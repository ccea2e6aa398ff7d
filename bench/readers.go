package main

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"chainmail/bench/load"
	"chainmail/internal/actors/kinds"
)

// partSlowReaders opens connections that ask m1 for large values, lists and watches, and never
// read. The values keep changing.
func partSlowReaders(readers int, dir string) (values, error) {
	const keys = 100
	defer func(size int) { largeValueSize = size }(largeValueSize)
	largeValueSize = kinds.MaxValue
	if err := os.Setenv(memoryVariable, fmt.Sprint(memoryLimit)); err != nil {
		return nil, err
	}
	a, err := startAgents(dir, "", founders)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	rss := a.monitorMemory()
	defer rss.stop()
	if err := inParallel(1, keys, func(i int) error { return a.put("m2", key(i)) }); err != nil {
		return nil, err
	}
	writes := load.StartSteady(time.Second, func(i int) error {
		if err := a.put("m2", key(i%5)); err != nil { // the first requests overload the members
			progress("write %d has failed: %v", i, err)
		}
		return nil
	})
	for i := range readers {
		paths := []string{"actors/kv/" + key(i/4%keys) + "/get", "actors?type=kv", "watch/kv/" + key(i%5), "watch/kv"}
		conn, err := net.Dial("tcp", a.configs["m1"].HTTP)
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		request := "GET /v1/" + paths[i%len(paths)] + " HTTP/1.1\r\nHost: localhost\r\n\r\n"
		fmt.Fprint(conn, strings.Repeat(request, 8)) // enough to fill the buffers of the socket
	}
	time.Sleep(7 * window)
	writes.Stop()
	// The readers still overload m1, which may refuse a large write. A caller that backs off must get through.
	const maxRetries = 3
	err = a.put("m2", key(0))
	for try := 0; err != nil && try < maxRetries; try++ {
		time.Sleep(time.Second)
		err = a.put("m2", key(0))
	}
	return values{"rss": float64(rss.takePeak() >> 20)}, cmp.Or(err, a.checkCopies(keys))
}
