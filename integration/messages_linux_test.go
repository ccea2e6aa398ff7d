package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"chainmail"
	"chainmail/admin"
	"chainmail/integration/internal/member/types"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// sumOfAccounts waits until no message is queued, and returns the sum of all accounts.
func (c *cluster) sumOfAccounts() (sum types.Account) {
	c.t.Helper()
	c.until("all messages are delivered", func(ctx context.Context) (bool, string) {
		page, err := api.ListMessages.Call(ctx, c.client, nil)
		return err == nil && len(page.Messages) == 0 && page.Next == "", fmt.Sprint(page, err)
	})
	c.must(c.client.Each(waitContext(c.t), "account", "", func(it api.Item) error {
		var a types.Account
		err := json.Unmarshal(it.Value, &a)
		sum = types.Account{Balance: sum.Balance + a.Balance, Paid: sum.Paid + a.Paid, Received: sum.Received + a.Received}
		return err
	}))
	return sum
}

// runFaults kills each of three members, cuts one off, upgrades all to the binary newer, and replaces one. step
// waits until the load has made some progress. whileDead is called before a killed member starts again.
func (c *cluster) runFaults(network *netns, newer string, step func(), whileDead func(member int)) {
	c.t.Helper()
	for i, m := range c.members {
		step()
		c.must(m.Kill())
		step()
		whileDead(i)
		c.must(m.Start())
		c.awaitReady(c.members...)
	}
	heal := c.isolate(network, 2)
	step()
	heal()
	for _, m := range c.members {
		c.awaitReady(c.members...)
		step()
		c.must(m.Signal(syscall.SIGTERM))
		c.awaitExit(m)
		m.Replace(newer)
		c.must(m.Start())
	}
	c.awaitReady(c.members...)
	c.binary = newer
	c.must(c.apply(admin.ChangeRequest{Add: ids(c.join(1)), Remove: []string{c.members[2].ID}}))
}

// Money is conserved exactly through kill -9, a partition, a rolling upgrade and the replacement of a member.
// It is also conserved in a snapshot that is saved under that load, and restored into a new cluster.
func TestTransfersConserveMoney(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const accounts, callers = 1000, 48
	transfers := testenv.Size[int64](20_000, 100_000)
	older, err := ownBinary()
	if err != nil {
		t.Fatal(err)
	}
	newer, network, settings := buildLater(t), newNetns(t, 4),
		process.Settings{Store: chainmail.StorePebble}
	c := startClusterWith(t, older, 3, settings, network.place)
	var accepted, unknown atomic.Int64
	var wg sync.WaitGroup
	load, stop := context.WithCancel(t.Context())
	defer func() { stop(); wg.Wait() }()
	for i := range callers {
		via := c.clientOf(c.members[i%3].HTTP, c.members[(i+1)%3].HTTP)
		wg.Go(func() {
			for load.Err() == nil {
				ctx, done := context.WithTimeout(context.Background(), callTimeout)
				p := types.Payment{To: fmt.Sprint(rand.IntN(accounts)), Amount: 1 + rand.IntN(1000)}
				if via.Ask(ctx, "account", fmt.Sprint(rand.IntN(accounts)), "pay", false, p, nil) == nil {
					accepted.Add(1)
				} else {
					unknown.Add(1)
				}
				done()
			}
		})
	}
	proceed := func(to int64) {
		t.Helper()
		for accepted.Load() < to {
			next := min(accepted.Load()+1000, to)
			c.until("transfers continue", func(context.Context) (bool, string) { return accepted.Load() >= next, fmt.Sprint(next) })
		}
	}
	step := func() { t.Helper(); proceed(accepted.Load() + transfers/16) }
	file := filepath.Join(t.TempDir(), "bank.snap")
	c.runFaults(network, newer, step, func(i int) {
		if i == 1 {
			expect(t, c, 0, "account", "snapshot", "save", file)
		}
	})
	proceed(max(transfers, accepted.Load()+1000))
	stop()
	wg.Wait()
	sum := c.sumOfAccounts()
	t.Logf("%d transfers were accepted, and %d have failed or are unknown: %+v", accepted.Load(), unknown.Load(), sum)
	if extra := int64(sum.Paid) - accepted.Load(); sum.Balance != 0 || sum.Paid != sum.Received || extra < 0 || extra > unknown.Load() {
		t.Errorf("money was made or lost")
	}
	restored := startClusterWith(t, older, 3, settings, nil)
	expect(t, restored, 0, "keys restored", "snapshot", "restore", file, "--overwrite", "--yes")
	if sum := restored.sumOfAccounts(); sum.Balance != 0 || sum.Paid != sum.Received || int64(sum.Paid) < transfers/16 {
		t.Errorf("the restored snapshot has %+v", sum)
	}
}

// A message that kills its process becomes a dead letter after 3 attempts, and later messages continue.
// An operator then finds it with the command line.
func TestFatalMessageBecomesDeadLetter(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	binary, err := ownBinary()
	if err != nil {
		t.Fatal(err)
	}
	c := startClusterWith(t, binary, 1, process.Settings{Store: chainmail.StorePebble}, nil)
	m, pay := c.members[0], func(amount int) string { return fmt.Sprintf(`{"To":"b","Amount":%d}`, amount) }
	expect(t, c, 0, "", "messages", "pause")
	expect(t, c, 0, "", "actors", "ask", "account", "a", "pay", pay(types.FatalAmount))
	expect(t, c, 0, "", "actors", "ask", "account", "a", "pay", pay(5))
	expect(t, c, 0, "delivery is paused", "messages", "list")
	run(t, c, "--timeout", "1s", "messages", "resume") // the member may die before it answers
	for range 3 {
		m.Wait(waitContext(t))
		c.must(m.Start())
	}
	c.awaitReady(m)
	if sum, runs := c.sumOfAccounts(), len(logLines(t, m, "is fatal")); sum.Received != 1 || runs != 3 {
		t.Errorf("got %+v after %d attempts, want one payment after 3", sum, runs)
	}
	lines := strings.Split(expect(t, c, 0, "did not finish in 3 attempts", "messages", "list", "--dead"), "\n")
	expect(t, c, 0, "", append([]string{"messages", "discard"}, strings.Fields(lines[1])[:3]...)...)
	expect(t, c, 1, "no dead letter", append([]string{"messages", "retry"}, strings.Fields(lines[1])[:3]...)...)

	for range 2 {
		expect(t, c, 0, "7", "counter", "add", "c", "7", "--idempotency-key", "once")
	}
	expect(t, c, 0, "", "kv", "put", "code", "1234", "--ttl", "1ms")
	job := `{"expression":"* * * * * *","type":"account","key":"a","method":"pay","message":` + pay(1) + `}`
	expect(t, c, 1, "cron expression", "actors", "ask", "cron", "fee", "set", strings.Replace(job, "*", "x", 1))
	expect(t, c, 0, "", "actors", "ask", "cron", "fee", "set", job)
	c.until("the job has run", func(context.Context) (bool, string) { return c.sumOfAccounts().Received > 1, "" })
	expect(t, c, 1, "no value", "kv", "get", "code")
}
