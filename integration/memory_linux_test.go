package integration

import (
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/client"
	"chainmail/internal/process"
	"chainmail/internal/syncx"
	"chainmail/internal/test/testenv"
)

const (
	memoryLimit = 256 << 20
	largeKeys   = 200
	smallKeys   = 40_000
	largeBytes  = 900 << 10
	minFlood    = 30 * time.Second
	maxFlood    = 10 * time.Minute
)

// floodedAccounts are the accounts that a flood must fill.
var floodedAccounts = []string{"key_cache", "block_cache", "inbox", "mailboxes", "loads", "large_states", "listings",
	"client_requests", "client_answers", "http_requests", "http_headers", "http_answers", "http_watchers"}

// Callers with permission fill all accounts of a member at once, and use all its connections. The member must
// stay within its memory, renew a lock and answer health checks. The program holds ballast for the accounts
// that no caller can keep full.
func TestFullBudgetFitsTheMemoryLimit(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	c := startClusterWith(t, build(t, "..", "./integration/internal/member/full"), 3, process.Settings{Store: "pebble", Multiplier: 1,
		Extra: fmt.Sprintf("limits {\n  memory = \"%d\"\n}\nmembership {\n  down_after = \"5s\"\n}\n", memoryLimit)}, nil)
	f := &flood{member: c.members[0], value: make([]byte, largeBytes)}
	rand.NewChaCha8([32]byte{}).Read(f.value)
	holder, probes := f.dial(t.Context(), nil), &http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}
	defer holder.Close()
	f.load(t, holder)
	get := func(path string) string {
		resp, err := probes.Get("http://" + f.member.HTTP + path)
		c.must(err)
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		c.must(err)
		return string(text)
	}

	ctx, stop := context.WithCancel(t.Context())
	defer f.wg.Wait()
	defer stop()
	fullest := map[string]float64{}
	f.startWatchers(ctx) // they would not get through the flood
	c.must(f.member.Signal(syscall.SIGUSR1))
	c.until("watchers and messages have filled their accounts", func(context.Context) (bool, string) {
		noteAccounts(get("/metrics"), fullest)
		return fullest["http_watchers"] >= 0.7 && fullest["changes"] >= 0.7 && fullest["mailboxes"] >= 0.7, fmt.Sprint(fullest)
	})
	clear(fullest)
	began := time.Now()
	f.start(ctx)
	var peak atomic.Int64
	f.repeat(ctx, 1, func(context.Context) {
		for _, m := range c.members {
			peak.Store(max(peak.Load(), anonymousBytes(m)))
		}
	})
	isLacking := func(account string) bool { return fullest[account] < 0.7 }
	// A busy machine takes longer to fill the accounts.
	for elapsed := time.Duration(0); elapsed < minFlood || elapsed < maxFlood && slices.ContainsFunc(floodedAccounts, isLacking); {
		time.Sleep(500 * time.Millisecond) // between two samples
		elapsed = time.Since(began)
		_, err := lock.Acquire.Ask(waitContext(t), holder, "leader", lock.Request{Holder: strings.Repeat("me", 100), TTL: 600_000})
		if err != nil {
			t.Errorf("renew the lock: %v", err)
		}
		// A member that is short of memory is not ready, but it must say so.
		if text := get("/readyz"); text != "ok\n" && !strings.Contains(text, "of the memory limit") {
			t.Errorf("/readyz: got %q, want ok or a lack of memory", text)
		}
		noteAccounts(get("/metrics"), fullest)
	}
	stop()
	t.Logf("peak of %d MiB, %.2f times the limit; fullest accounts: %v", peak.Load()>>20, float64(peak.Load())/memoryLimit, fullest)
	if peak.Load() > memoryLimit*11/10 {
		t.Errorf("got %d MiB, want at most 1.1 times %d MiB", peak.Load()>>20, memoryLimit>>20)
	}
	for _, name := range floodedAccounts {
		if isLacking(name) {
			t.Errorf("the account %s was at most %.2f full, so the test has shown too little", name, fullest[name])
		}
	}
}

// noteAccounts raises the fraction of each account in fullest to what the metrics show. An account that has
// refused a caller counts as full.
func noteAccounts(metrics string, fullest map[string]float64) {
	value := func(series string) float64 {
		_, rest, _ := strings.Cut(metrics, "\nchainmail_memory_account_"+series+" ")
		n, _ := strconv.ParseFloat(rest[:strings.IndexByte(rest, '\n')], 64)
		return n
	}
	for _, m := range regexp.MustCompile(`refusals_total\{(account="(\w+)")\}`).FindAllStringSubmatch(metrics, -1) {
		used := value("bytes{"+m[1]+`,value="used"}`) / value("bytes{"+m[1]+`,value="limit"}`)
		fullest[m[2]] = max(fullest[m[2]], math.Round(used*100)/100, min(value(m[0]), 1))
	}
}

// anonymousBytes returns the resident memory of a member that limits.memory is about.
func anonymousBytes(m *process.Member) (bytes int64) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", m.PID()))
	_, line, _ := strings.Cut(string(status), "RssAnon:")
	fmt.Sscan(line, &bytes)
	return bytes << 10
}

// flood is the callers of one member.
type flood struct {
	member *process.Member
	value  []byte
	wg     sync.WaitGroup
}

func largeKey() string { return fmt.Sprint("large/", rand.IntN(largeKeys)) }

// load stores more than the caches hold.
func (f *flood) load(t *testing.T, to *client.Client) {
	var wg sync.WaitGroup
	var next atomic.Int64
	for range 64 {
		wg.Go(func() {
			for i := next.Add(1); i <= smallKeys; i = next.Add(1) {
				if _, err := to.KV().Put(waitContext(t), fmt.Sprint("small/", i), f.value[:100]); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	for i := range largeKeys {
		if _, err := to.KV().Put(waitContext(t), fmt.Sprint("large/", i), f.value); err != nil {
			t.Fatal(err)
		}
	}
}

// repeat runs n goroutines that call attack until ctx ends, for at most 5 s at a time.
func (f *flood) repeat(ctx context.Context, n int, attack func(context.Context)) {
	for range n {
		f.wg.Go(func() {
			for syncx.Sleep(ctx, rand.N(20*time.Millisecond)) {
				one, cancel := context.WithTimeout(ctx, 5*time.Second)
				attack(one)
				cancel()
			}
		})
	}
}

// startWatchers has HTTP callers watch all small keys, and a client watch some prefixes of keys that it writes.
func (f *flood) startWatchers(ctx context.Context) {
	for range 8 {
		f.wg.Go(func() {
			q, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+f.member.HTTP+"/v1/watch/kv?prefix=small/", nil)
			if resp, err := http.DefaultClient.Do(q); err == nil {
				defer resp.Body.Close()
				io.Copy(io.Discard, resp.Body)
			}
		})
	}
	c := f.dial(ctx, nil)
	context.AfterFunc(ctx, func() { c.Close() })
	const prefix = "watched/"
	for n := range len(prefix) {
		f.wg.Go(func() {
			for range c.KV().WatchAll(ctx, prefix[:n+1]) {
			}
		})
	}
	f.repeat(ctx, 1, func(ctx context.Context) { c.KV().Put(ctx, fmt.Sprint(prefix, rand.IntN(200)), f.value[:60<<10]) })
}

func (f *flood) start(ctx context.Context) {
	// clients runs n clients, each with some goroutines. A connection that stalls stops in the first large frame.
	clients := func(n, goroutines int, stalls bool, call func(context.Context, *client.Client)) {
		f.repeat(ctx, n, func(ctx context.Context) {
			c := f.dial(ctx, func(conn net.Conn) net.Conn {
				if stalls {
					return &stallingConn{Conn: conn, ctx: ctx}
				}
				return conn
			})
			var wg sync.WaitGroup
			for i := 0; c != nil && i < goroutines; i++ {
				wg.Go(func() {
					for call(ctx, c); syncx.Sleep(ctx, rand.N(time.Second)); {
						call(ctx, c)
					}
				})
			}
			wg.Wait()
			if c != nil {
				c.Close()
			}
			<-ctx.Done()
		})
	}
	item := strings.Repeat("x", largeBytes)
	get := func(ctx context.Context, c *client.Client) { c.KV().Get(ctx, largeKey()) }
	put := func(ctx context.Context, c *client.Client) { c.KV().Put(ctx, largeKey(), f.value) }
	clients(180, 2, true, get)
	clients(40, 1, true, put)
	clients(4, 8, false, get)
	clients(4, 8, false, put)
	clients(2, 8, false, func(ctx context.Context, c *client.Client) {
		queue.Push.Tell(ctx, c, fmt.Sprint(rand.IntN(8)), queue.Item{Data: item})
	})

	// These HTTP callers send a request or its beginning, and read nothing.
	callers := func(n int, request func() string) {
		f.repeat(ctx, n, func(ctx context.Context) {
			if conn, err := new(net.Dialer).DialContext(ctx, "tcp", f.member.HTTP); err == nil {
				context.AfterFunc(ctx, func() { conn.Close() })
				conn.(*net.TCPConn).SetReadBuffer(4 << 10)
				io.WriteString(conn, request())
			}
			<-ctx.Done()
		})
	}
	const head = " HTTP/1.1\r\nHost: localhost\r\n"
	callers(100, func() string {
		return "GET /v1/actors/kv/" + strings.ReplaceAll(largeKey(), "/", "%2F") + "/get" + head + "\r\n"
	})
	body := head + "Content-Length: 1000000\r\n\r\n" + `{"value":"` + strings.Repeat("x", largeBytes)
	callers(40, func() string { return "POST /v1/actors/kv/k/put" + body })
	callers(10, func() string { return "GET /v1/actors?type=kv&prefix=large/" + head + "\r\n" })
	// These are as many fields as a member accepts. net/http holds each at twenty times its size.
	var fields strings.Builder
	for i := range 99 {
		fields.WriteString(strconv.FormatInt(int64(i), 36) + ":\n")
	}
	fields.WriteString("long:" + strings.Repeat("x", 11<<10-fields.Len()))
	for _, bytes := range []int{2000, fields.Len()} {
		callers(130, func() string { return "GET /readyz" + head + fields.String()[:bytes] })
	}
}

// dial returns a client of the flooded cluster, or nil if it is refused. wrap may be nil.
func (f *flood) dial(ctx context.Context, wrap func(net.Conn) net.Conn) *client.Client {
	c, _ := client.Dial(ctx, client.Config{Members: []string{f.member.Cluster},
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err != nil || wrap == nil {
				return conn, err
			}
			conn.(*net.TCPConn).SetReadBuffer(64 << 10)
			return wrap(conn), nil
		}})
	return c
}

// stallingConn stops until its context ends, after it has read or written a part of a large frame.
type stallingConn struct {
	net.Conn
	ctx  context.Context
	read int
}

const stallBytes = 32 << 10

func (c *stallingConn) Read(b []byte) (int, error) {
	if c.read > stallBytes {
		<-c.ctx.Done()
		return 0, c.ctx.Err()
	}
	n, err := c.Conn.Read(b)
	c.read += n
	return n, err
}

func (c *stallingConn) Write(b []byte) (int, error) {
	if len(b) < stallBytes {
		return c.Conn.Write(b)
	}
	n, _ := c.Conn.Write(b[:len(b)-1])
	<-c.ctx.Done()
	return n, c.ctx.Err()
}
