package whole

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/coordinator"
	"chainmail/rpc"
)

// featureRun is what the workers and the steps of a script share.
type featureRun struct {
	*world
	rnd       *rand.Rand // for the goroutine that carries out the steps
	client    *client.Client
	clusterID string

	conditional *conditionalLoad // a declared loss replaces it

	other  *member  // the only member of another cluster with the same name
	stamps []string // issued by the other cluster for stampKey

	restored sync.Map         // the keys of the indexed keys that were restored
	invoices []startedInvoice // read only after the workers have ended
}

// program is the version of the application that a member runs.
type program struct {
	schema  int
	release release
}

// featureTypes returns the types of a program that the workers use.
func (w *world) featureTypes(p program) []actor.Registered {
	return append(indexedPrograms[p.schema].types(), lock.Type, queue.Type, senders, callLogs, accounts,
		childWorkflow, stepLimit, sagas[p.schema], p.invoiceType(),
		versionedPrograms[p.schema].typ, w.idempotentProgram(p.schema).typ, p.release.program().typ,
		w.basketType(p.schema), kiosks, chatPrograms[p.schema].typ, payers, payees, payoutRuns, numbers, diaries)
}

// runFeatures runs the steps, and the workers until all faults have ended. Then it checks the
// workers' keys. It reports whether the cluster has healed.
func (w *world) runFeatures() bool {
	f := &featureRun{world: w, rnd: rand.New(rand.NewPCG(w.script.Seed, 5))}
	if w.script.Workers == 0 {
		return f.runSteps()
	}
	f.other = w.newMember(memberID(f.rnd.IntN(w.script.Founders)), "other")
	defer func() { w.net.Kill(f.other.host) }()
	if !f.formOtherCluster() || !w.retry("connect the client", healTimeout, f.dial) {
		return false
	}
	defer f.client.Close()

	watcher := newTasks()
	defer watcher.stop()
	view := &watchedStates{all: map[string]indexedState{}}
	watcher.start(func(ctx context.Context) { f.watchIndexed(ctx, view) })
	subscribe := func(ctx context.Context) error { return indexedPrograms[0].counter.Subscribe(ctx, f.client, "all") }
	if !w.retry("subscribe to the change feed", healTimeout, subscribe) {
		return false
	}
	var workers []*worker
	load := newTasks()
	for i := range w.script.Workers {
		x := f.newWorker(i)
		defer x.close()
		workers = append(workers, x)
		load.start(x.run)
	}
	load.start(f.sendBaskets)
	load.start(w.newCashier().run)
	load.start(f.editChats)
	load.start(f.newTreasurer().run)
	load.start(f.newStreamUser(0, topicStream{}).run)
	load.start(f.newStreamUser(1, logStream{}).run)
	load.start(f.saveWholeOnce)
	load.start(f.startInvoices)
	for i := range uint64(chatFollowers) {
		load.start(func(ctx context.Context) { f.followChats(ctx, w.newChatReader(1+i)) })
	}
	f.startConditionalLoad()
	defer func() { f.conditional.tasks.stop() }()

	healthy := f.runSteps()
	w.wg.Wait()
	time.Sleep(stepPause)
	load.cancel()
	for _, x := range w.script.Steps { // what is due on a clock that was set back need not be waited for
		if x.Kind == CorrectClock {
			w.skipped.Add(int64(clockCorrection))
		}
	}
	healthy = healthy && w.settle()
	load.stop()
	if !healthy {
		return false
	}
	w.endLeftPauses()
	if w.lostSince(phase{}) { // a recovery may have lost the end of a restore
		w.retry("resume delivery", healTimeout, w.newest().Admin().Messages().Resume)
	}
	for _, x := range workers {
		x.finish()
	}
	for _, x := range f.invoices {
		if !f.checkInvoice(x) {
			break
		}
	}
	f.conditional.finish()
	f.checkMessages(f.node(0))
	f.checkChat()
	f.checkIndexed(view, workers)
	f.checkRestoredFeed(workers)
	return true
}

// formOtherCluster starts the other cluster and collects stamps from it.
func (f *featureRun) formOtherCluster() bool {
	if !f.startOther() {
		return false
	}
	for range 5 {
		stamp, err := f.other.node.KV().Put(context.Background(), stampKey, nil)
		if err != nil {
			f.found.add("form", "the other cluster takes no write: %v", err)
		}
		f.stamps = append(f.stamps, stamp)
	}
	return true
}

// startOther starts the member of the other cluster, and reports whether it has become ready.
func (f *featureRun) startOther() bool {
	m := f.other
	node, err := f.net.Start(m.host, func(c *chainmail.Config) { f.configureSole(m, c) })
	if err != nil {
		f.found.add("start", "the other cluster does not start: %v", err)
		return false
	}
	if m.incarnation != 0 && node.Admin().Incarnation() != m.incarnation {
		f.found.add("archived", "the member of the other cluster has archived its copies")
	}
	m.node = node
	m.incarnation = node.Admin().Incarnation()
	return f.until("wait for the other cluster", node.WaitReady)
}

// configureSole configures m as the only member of a cluster of its own.
func (w *world) configureSole(m *member, c *chainmail.Config) {
	w.configure(0, m, c)
	c.BootstrapExpect = 1
	c.RetryJoin = nil
	c.Workers = 1
}

// clientHost is the host on which the client runs.
const clientHost = "client"

// dial connects the client. It knows the hosts of both clusters, so it meets both wherever their
// members are.
func (f *featureRun) dial(ctx context.Context) (err error) {
	if len(f.placement().Base) == 0 {
		return errors.New("the cluster has not formed")
	}
	f.clusterID = coordinator.Of(f.newest()).ClusterID()
	cfg := client.Config{ClusterID: f.clusterID, Dial: f.net.Host(clientHost).Dial}
	for _, m := range append(f.running(), f.other) {
		cfg.Members = append(cfg.Members, chainmailtest.Address(m.host))
	}
	f.client, err = client.Dial(ctx, cfg)
	return err
}

// node returns the running member with the number i modulo their count, or nil if none runs.
func (f *featureRun) node(i int) *chainmail.Node {
	all := f.running()
	if len(all) == 0 {
		return nil
	}
	return all[i%len(all)].node
}

// serves reports whether a member or the client has become ready, and has not begun to stop.
func (f *featureRun) serves(a actor.Asker) bool {
	return a == f.client || slices.ContainsFunc(f.running(), func(m *member) bool { return a == m.node && m.serves() })
}

// delayedMethods are the methods that a restart may wait for, so that the member stops during a
// handler. Handlers take no virtual time, so otherwise none would be running.
var delayedMethods = []rpc.Message{
	{Type: indexedPrograms[0].typ.Name(), Method: indexedPrograms[0].set.Name()},
	{Type: versionedType, Method: versionedPrograms[0].set.Name()},
	{Type: versionedType, Method: versionedPrograms[0].remind.Name()},
	{Type: senders.Name(), Method: sendTransfer.Name()},
	{Type: callLogs.Name(), Method: logCall.Name()},
}

// handlerGate lets a step wait for a handler on one member. It has a channel for each of
// delayedMethods.
type handlerGate map[rpc.Message]chan struct{}

func newHandlerGate() handlerGate {
	g := handlerGate{}
	for _, method := range delayedMethods {
		g[method] = make(chan struct{})
	}
	return g
}

// intercept is an Incoming interceptor. If await is waiting for the method, intercept
// lets it return, and sleeps before it calls the handler.
func (g handlerGate) intercept(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
	select {
	case g[rpc.Message{Type: m.Type, Method: m.Method}] <- struct{}{}:
		time.Sleep(20 * time.Millisecond)
	default:
	}
	return next(ctx)
}

// await returns when the member starts to handle a call of the method, or after stepPause.
// The timeout is needed because a member that owns no key of the type never gets such a call.
func (g handlerGate) await(method rpc.Message) {
	select {
	case <-g[method]:
	case <-time.After(stepPause):
	}
}
