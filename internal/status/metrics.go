package status

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/actors/calls"
)

// Metric describes one metric of a member. Its value is read at each scrape.
type Metric struct {
	Name, Help string
	Type       string // gauge, counter or histogram
	Labels     []string
}

// Declared has all metrics of a member. It does not change after the package is initialized.
var Declared []*Metric

func declare(typ, name, help string, labels ...string) *Metric {
	m := &Metric{"chainmail_" + name, help, typ, labels}
	Declared = append(Declared, m)
	return m
}

func gauge(name, help string, labels ...string) *Metric {
	return declare("gauge", name, help, labels...)
}

func counter(name, help string, labels ...string) *Metric {
	return declare("counter", name, help, labels...)
}

// IDs are labels, never part of a name. After a change, run make reference.
var (
	metricVersion        = gauge("placement_version", "Version of the placement that the engine uses.")
	metricRevision       = gauge("placement_revision", "Raft log entries that have changed the placement.")
	metricStage          = gauge("change_stage", "Stage of the active step: 0 stable, 1 copy, 2 switch.")
	metricWaiting        = gauge("change_waiting_members", "Members whose report the active step waits for.")
	metricMembers        = gauge("members", "Registered members, by state: standby, joining, active, leaving, draining or left.", "state")
	metricDown           = gauge("members_down", "Members that do not answer the leader.")
	metricGone           = gauge("members_gone", "Members that are unreachable from this member and from all members that it can reach.")
	metricLost           = counter("members_lost_total", "Times that this member's failure detector found another member gone.")
	metricRefilling      = gauge("members_refilling", "Members that lost their copies and fetch them again.")
	metricMissingMembers = gauge("ring_missing_members", "How many more members the ring needs for the largest replica count in use.")
	metricStoreMissing   = gauge("members_store_missing", "Members that have started without a store that is still needed.")
	metricHeldBack       = gauge("change_held_back", "1 if an automatic change fails the check in the label, otherwise 0.", "check")
	metricSuspended      = gauge("removals_suspended", "1 while an operator has suspended automatic removals.")
	metricCordoned       = gauge("cordoned", "1 while an operator has cordoned this member.")
	metricClock          = gauge("clock_seconds", "This member's wall clock, as Unix time.")
	metricClockOffset    = gauge("clock_offset_seconds", "How far this member's wall clock is ahead of the cluster time.")
	metricLeader         = gauge("raft_leader", "1 on the leader.")
	metricLag            = gauge("raft_apply_lag", "Raft log entries that this member has stored but not yet applied.")
	metricSkipped        = counter("raft_skipped_entries_total", "Raft log entries that were skipped.")
	metricRaftRefused    = counter("raft_refused_total", "Connections and messages of other members that were refused before they reached Raft.")
	metricOld            = gauge("old_states",
		"Keys that this member owns and whose state has an earlier schema version of its type.", "type")
	metricCopies      = gauge("copies", "Keys of which this member stores a copy.")
	metricActivations = gauge("activations", "Keys that are active here.")
	metricCalls       = gauge("calls", "Calls that began at this member and are not answered yet.")
	metricQueued      = gauge("queued_messages", "Messages that wait for their key.")
	metricQueuedBytes = gauge("queued_bytes", "Bytes of the messages that wait for their key.")
	metricAccount     = gauge("memory_account_bytes",
		"Usage and limit of each account of the memory budget.", "account", "value")
	metricAccountRefusals = counter("memory_account_refusals_total", "Times that an account of the memory budget had no room.", "account")
	metricRefusals        = counter("refused_messages_total",
		"Messages of other members that were refused because their sender had reached a limit: queue, "+
			"commands, or requests that are being answered. Calls of clients are requests, too.", "limit")
	metricRequests = counter("requests_total",
		"Calls that callers here and clients have made, by outcome: ok, or the code of the error. "+
			"Without an HTTP API, counting begins with the first scrape.", "type", "method", "outcome")
	metricRequestTime = declare("histogram", "request_seconds",
		"Latency of calls, as their callers see it.", "type", "method")
	metricHandlerRuns = counter("handler_runs_total", "Messages that have run here, at the owner of their key.", "type")
	metricHandlerTime = counter("handler_seconds_total", "Time that the handlers of these messages took.", "type")
	metricBusiestKey  = gauge("busiest_key_runs_per_second", "Messages per second of the busiest key that this member owns.", "type")
	metricTypeKeys    = gauge("type_keys", "Copies stored here that contain a state.", "type")
	metricTypeBytes   = gauge("type_bytes", "Size of these states, without compression.", "type")
	metricLargestKey  = gauge("largest_key_bytes", "Size of the largest copy that this member has written or checked since its start.", "type")
	metricShare       = gauge("share_ratio", "Part of the ring that this member owns, and that it holds a copy of: owns or holds.", "of")
	metricFairShare   = gauge("fair_share_ratio",
		"Part that this member's weight and zone call for: owns or holds of the ring, or load of all members.", "of")
	metricPanics   = counter("handler_panics_total", "Handlers of actors that panicked.")
	metricExpired  = counter("expired_keys_total", "Keys that were deleted here because their TTL had ended.")
	metricAttempts = counter("message_attempts_total",
		"Attempts to run a durable message or a reminder here, by result: ok, retried, or failed permanently.", "result")
	metricPending     = gauge("message_pending_copies", "Copies stored here whose keys are delivering or receiving durable messages.")
	metricLongestWait = gauge("message_wait_seconds", "Longest recent wait of a durable message whose sender this member owns.")
	metricDeadLetters = gauge("dead_letters", "Dead letters in the copies stored here. Each replica counts them.")
	metricPaused      = gauge("message_delivery_paused", "1 while a restore or an operator has paused durable messages, for any type.")
	metricLateness    = gauge("reminder_lateness_seconds", "Longest recent delay of a reminder on this member.")
	metricWorkflows   = counter("workflow_events_total",
		"Runs that have started, succeeded, failed, paused, or were canceled or terminated here, and step attempts "+
			"by result: step_succeeded, step_retried or step_failed. A paused run counts again at each retry.", "type", "event")
	metricOrphans        = gauge("orphans", "Copies that this member need not hold and has not handed over yet.")
	metricWanted         = gauge("wanted_copies", "Copies that are known to be missing here.")
	metricFilled         = gauge("filled", "1 if this member holds all its ranges.")
	metricScrubbed       = counter("scrubbed_copies_total", "Copies whose pages were checked for damage.")
	metricWrites         = counter("store_writes_total", "Batches written to the store.")
	metricWriteTime      = counter("store_write_seconds_total", "Time that writes to the store took.")
	metricRecordsRead    = counter("store_read_records_total", "Copies, pages and index entries read from the store.")
	metricWrittenBytes   = counter("store_written_bytes_total", "Bytes written to the store's WAL and tables.")
	metricRetries        = counter("store_retries_total", "Attempts to reach the store's database that failed and were retried.")
	metricLiveBytes      = gauge("store_live_bytes", "Estimated size of the records in the store, without compression.")
	metricDiskBytes      = gauge("store_disk_bytes", "Size of the files of the store.")
	metricCompactionDebt = gauge("store_compaction_debt_bytes", "Estimated bytes that compactions must rewrite to catch up.")
	metricDiskFree       = gauge("disk_free_bytes", "Free space of the store's file system; 0 if it has none.")
	metricDiskCapacity   = gauge("disk_capacity_bytes", "Size of the store's file system; 0 if it has none.")
	metricDiskReserve    = gauge("disk_reserve_bytes", "With less free space than this, this member stores no new data.")
	metricCacheBytes     = gauge("cache_bytes", "Estimated memory of the keys in the cache, with their activations.")
	metricCacheLookups   = counter("cache_lookups_total", "Lookups by cache (key or block) and result (hit or miss).", "cache", "result")
	metricFrames         = counter("transport_frames_total", "Frames of the transport, by direction: in or out.", "lane", "direction")
	metricBytes          = counter("transport_bytes_total", "Bytes of the transport's frames.", "lane", "direction")
	metricRefused        = counter("transport_refused_total", "Handshakes that were refused.", "reason")
	metricBad            = counter("transport_bad_frames_total", "Connections that were closed because of an invalid frame.")
	metricReconnects     = counter("transport_reconnects_total", "Connections that were reestablished.")
	metricCertificate    = gauge("certificate_expires_seconds",
		"Seconds until this member's certificate, or a CA in its chain, expires. Without TLS there is none.")
	metricConnections = gauge("transport_connections", "Open connections of the transport.")
	metricMemory      = gauge("memory_used_ratio",
		"Share of the memory limit that is in use after a garbage collection; 0 without a limit.")
	metricLimit  = gauge("limit", `Limits of this member, under their names in the "limits" block of config.hcl.`, "limit")
	metricSaving = gauge("memory_saving",
		"Backpressure for lack of memory: 0 none, 1 new calls are refused, 2 also copies of gained ranges wait.")
	metricLastBackup = gauge("backup_last_success_timestamp_seconds",
		"When the newest good backup began, as Unix time; 0 if there is none. Only with backup.to.")
	metricBackupInterval = gauge("backup_interval_seconds", "The backup.every setting. Only with backup.to.")
	metricBackupFailing  = gauge("backup_failing", "1 if the last attempt to save or delete a backup has failed. Only with backup.to.")
	metricBackupDamaged  = gauge("backup_damaged",
		"1 if a file of the newest chain was found damaged or deleted in the last day, or no good backup has followed. Only with backup.to.")
)

// scrapeTimeout bounds how long a scrape waits for the engine.
const scrapeTimeout = time.Second

// Metrics returns the current metrics of this member, sorted by name.
func (r *Reporter) Metrics() (out []admin.Metric) {
	put := func(m *Metric, v float64, labels ...string) {
		x := admin.Metric{Name: m.Name, Help: m.Help, Labels: map[string]string{}, Value: v, Counter: m.Type == "counter"}
		for i, name := range m.Labels {
			x.Labels[name] = labels[i]
		}
		out = append(out, x)
	}
	own := float64(r.Clock.Own().UnixNano())
	put(metricClock, own/float64(time.Second))
	put(metricClockOffset, math.Round((own-float64(r.Clock.Wall()))/float64(time.Second)))
	put(metricMemory, r.Caller.Memory.Usage().Fraction())
	put(metricSaving, float64(r.Caller.Memory.Level()))
	for name, v := range *r.limits.Load() {
		put(metricLimit, float64(v), name)
	}
	for name, a := range r.Accounts {
		put(metricAccount, float64(a.Used()), name, "used")
		put(metricAccount, float64(a.Limit()), name, "limit")
		put(metricAccountRefusals, float64(a.Refusals()), name)
	}
	for typ, n := range r.Host.OldStates() {
		put(metricOld, float64(n), typ)
	}
	r.placement(put)
	r.engine(put)
	r.actors(put)
	r.usageMetrics(put)
	r.store(put)
	r.transport(put)
	if b := r.Backups.Status(); b != nil {
		put(metricLastBackup, float64(max(b.Last.Unix(), 0)))
		put(metricBackupInterval, b.Every.Seconds())
		put(metricBackupFailing, boolValue(b.Error != ""))
		put(metricBackupDamaged, boolValue(b.Damage != ""))
	}
	for _, m := range r.Caller.Measures.Read() {
		for outcome, n := range m.Outcomes {
			put(metricRequests, float64(n), m.Type, m.Method, outcome)
		}
		// put takes only a number, so the histogram is attached afterwards.
		put(metricRequestTime, 0, m.Type, m.Method)
		out[len(out)-1].Histogram = histogram(&m)
	}
	slices.SortStableFunc(out, func(a, b admin.Metric) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func histogram(m *calls.Measured) *admin.Histogram {
	h := &admin.Histogram{Sum: m.Took.Seconds(), Buckets: map[float64]uint64{}}
	for i, n := range m.Within {
		h.Count += n
		if i < len(calls.Bounds) {
			h.Buckets[calls.Bounds[i].Seconds()] = h.Count
		}
	}
	return h
}

func boolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func (r *Reporter) placement(put func(*Metric, float64, ...string)) {
	p := r.Log.Placement()
	put(metricStage, float64(p.Stage))
	put(metricWaiting, float64(len(membership.Waiting(p))))
	states := map[membership.State]int{}
	var down, refilling, storeMissing int
	for _, m := range p.Members {
		states[m.State]++
		down += int(boolValue(m.Down))
		storeMissing += int(boolValue(m.StoreMissing))
		refilling += int(boolValue(m.Refilling))
	}
	// A state without members is exported as 0, so that its time series does not disappear.
	for s := membership.Standby; s <= membership.Left; s++ {
		put(metricMembers, float64(states[s]), s.String())
	}
	put(metricDown, float64(down))
	gone, lost := r.Member.Counts()
	put(metricGone, float64(gone))
	put(metricLost, float64(lost))
	put(metricRefilling, float64(refilling))
	put(metricStoreMissing, float64(storeMissing))
	put(metricHeldBack, boolValue(p.HeldBack.Check != ""), p.HeldBack.Check)
	put(metricSuspended, boolValue(p.RemovalsSuspended))
	put(metricCordoned, boolValue(p.IsCordoned(r.ID)))
	put(metricMissingMembers, float64(p.MissingMembers()))
	st := r.Log.Status()
	put(metricLeader, boolValue(st.State == "leader"))
	put(metricLag, float64(st.LastIndex-min(st.LastIndex, st.Applied)))
	put(metricSkipped, float64(st.Skipped))
	put(metricRaftRefused, float64(st.Refused))
	put(metricRefusals, float64(r.Log.RefusedCommands()), "commands")
}

func (r *Reporter) engine(put func(*Metric, float64, ...string)) {
	ctx, done := context.WithTimeout(context.Background(), scrapeTimeout)
	defer done()
	s, err := r.Engine.Stats(ctx)
	if err != nil {
		return
	}
	for m, v := range map[*Metric]int{metricCacheBytes: s.CacheBytes, metricActivations: s.Activations, metricCalls: s.Calls,
		metricQueued: s.Queued, metricQueuedBytes: s.QueuedBytes, metricOrphans: s.Orphans, metricWanted: s.Wanted} {
		put(m, float64(v))
	}
	put(metricVersion, float64(s.Version))
	put(metricRevision, float64(s.Revision))
	put(metricFilled, boolValue(s.Complete))
	put(metricCacheLookups, float64(s.CacheHits), "key", "hit")
	put(metricCacheLookups, float64(s.CacheMisses), "key", "miss")
	put(metricExpired, float64(s.Expired+r.Host.Stats().Expired.Load()))
	put(metricScrubbed, float64(s.Scrubbed))
	put(metricRefusals, float64(r.Engine.Refused()), "queue")
}

func (r *Reporter) actors(put func(*Metric, float64, ...string)) {
	s, now := r.Host.Stats(), r.Host.Now()
	put(metricPanics, float64(s.Panics.Load()))
	put(metricAttempts, float64(s.Delivered.Load()), "ok")
	put(metricAttempts, float64(s.Retried.Load()), "retried")
	put(metricAttempts, float64(s.Failed.Load()), "failed")
	for e, n := range s.Events {
		put(metricWorkflows, float64(n.Load()), e.Type, e.Name)
	}
	put(metricLongestWait, s.LongestWait(now).Seconds())
	put(metricLateness, s.Lateness(now).Seconds())
	put(metricPending, float64(r.Store.Totals().Pending))
	put(metricDeadLetters, float64(r.Store.Totals().DeadLetters))
	put(metricPaused, boolValue(r.Log.Placement().Delivery.HasPause()))
}

func (r *Reporter) store(put func(*Metric, float64, ...string)) {
	writes, took := r.Engine.Writes()
	put(metricWrites, float64(writes))
	put(metricWriteTime, took.Seconds())
	put(metricCopies, float64(r.Store.Totals().Copies))
	put(metricLiveBytes, float64(r.Store.Totals().Bytes))
	usage, space := r.Store.Usage(), r.Store.Space()
	for m, v := range map[*Metric]uint64{metricRetries: usage.Retries, metricDiskBytes: usage.DiskBytes,
		metricCompactionDebt: usage.CompactionDebtBytes, metricDiskFree: space.FreeBytes, metricDiskCapacity: space.CapacityBytes,
		metricDiskReserve: space.ReserveBytes} {
		put(m, float64(v))
	}
	put(metricRecordsRead, float64(r.Store.RecordsRead()))
	put(metricWrittenBytes, float64(usage.WrittenBytes))
	put(metricCacheLookups, float64(usage.BlockCacheHits), "block", "hit")
	put(metricCacheLookups, float64(usage.BlockCacheMisses), "block", "miss")
}

func (r *Reporter) transport(put func(*Metric, float64, ...string)) {
	t := r.Transport.Stats()
	for lane, l := range t.Lanes {
		put(metricFrames, float64(l.FramesIn), lane, "in")
		put(metricFrames, float64(l.FramesOut), lane, "out")
		put(metricBytes, float64(l.BytesIn), lane, "in")
		put(metricBytes, float64(l.BytesOut), lane, "out")
	}
	for reason, v := range t.Refused {
		put(metricRefused, float64(v), reason)
	}
	put(metricBad, float64(t.BadFrames))
	put(metricRefusals, float64(t.Busy), "requests")
	put(metricReconnects, float64(t.Reconnects))
	put(metricConnections, float64(t.Open))
	if r.TLS != nil {
		put(metricCertificate, time.Until(r.TLS.Expiry()).Seconds())
	}
}
