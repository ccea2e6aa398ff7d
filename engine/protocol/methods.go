package protocol

import "strings"

// This file declares the internal methods that the engine and the layers above it treat specially.
// Other code compares the name of a method only to choose its handler. For every other decision it
// asks MethodOf for a property.

// Method names that are reserved for the engine.
const (
	// TouchMethod makes the owner rewrite the whole state under a new epoch. The runner sees the
	// message only if the key has an ActivePage, and then resumes the actor's background work.
	TouchMethod = "@touch"
	// IdleMethod asks the runner whether an idle activation whose key has an ActivePage may end.
	// The runner agrees by setting Executed.Stop.
	IdleMethod = "@idle"
	// DueMethod tells the runner that the time in the key's DuePage has come. If the runner writes
	// that page, the next DueMethod follows only after the commit.
	DueMethod = "@wake"
	// WatchMethod is a long poll for the latest state of a key. Callers send it.
	WatchMethod = "@watch"
	// StampMethod is a read that is answered without the runner. The answer carries the stamp of
	// the current state, confirmed by a quorum of the replicas.
	StampMethod = "@stamp"
	// ContinueMethod makes the core execute the postponed messages with its IdempotencyKey again, or all
	// of them if it has none. The runner sends it, and does not see it. See Executed.IsPostponed.
	ContinueMethod = "@continue"
	// RestoreMethod restores a key from a snapshot: its state, and its durable messages and
	// cursors. All actor types have this method.
	RestoreMethod = "@restore"
	// DeleteMethod deletes a key for an operator. All actor types have this method.
	DeleteMethod = "@delete"
	// ImportMethod gives a key the state from a row of a file. All actor types have this method.
	ImportMethod = "@import"
	// ImportLogMethod adds the entries that a log awaits after ImportMethod.
	ImportLogMethod = "@log.import"
	// EraseMethod erases a key for an operator. All actor types have this method.
	EraseMethod = "@erase"
	// ErasureMethod reads or advances the work in a key's ErasurePage.
	ErasureMethod = "@erasure"
)

// Names of the internal methods that deliver durable messages.
const (
	// ResumeMethod is sent about once per second to a key that has pages under PendingPrefix.
	ResumeMethod = "@msg.resume"
	// NotifyMethod tells a key that another one has messages for it.
	NotifyMethod = "@msg.notify"
	// FetchMethod asks a key for its messages to another one.
	FetchMethod = "@msg.fetch"
	// ControlMethod carries the other requests that need no handler of the actor.
	ControlMethod = "@msg.control"
	// DeliverMethod makes a key run the messages that it has fetched.
	DeliverMethod = "@msg.deliver"
)

// Names of the internal methods that keep the outcomes of idempotency keys in records.
const (
	// MoveOutcomesMethod makes an actor drop the outcomes that records have, and return further ones.
	MoveOutcomesMethod = "@outcome.move"
	// WriteOutcomeMethod, ReadOutcomeMethod and EraseOutcomeMethod are sent to a record.
	WriteOutcomeMethod = "@outcome.write"
	ReadOutcomeMethod  = "@outcome.read"
	EraseOutcomeMethod = "@outcome.erase"
)

// Names of the internal methods of scans, which are calls about many keys of a type.
const (
	// ListMethod lists keys by name.
	ListMethod = "@list"
	// ChangesMethod is a long poll for the keys that have changed on one member.
	ChangesMethod = "@changes"
	// FindMethodPrefix, followed by the name of a secondary index, lists keys by that index.
	FindMethodPrefix = "@find:"
)

// Method holds the properties of a method. They are all zero for a method of an application, and
// for an internal one that is an ordinary handler of its actor type, like those of workflows.
type Method struct {
	// Who may send it.

	IsOpenToClients bool   // clients may send it although it is internal
	PublicName      string // its name for permissions and interceptors; "": the name itself
	IsForRecords    bool   // it may be addressed to records
	IsForAbandoned  bool   // it may be addressed to the keys of a type that no member has any more

	// Which limits apply to it.

	Admission        Admission // when a mailbox accepts it
	IsUncounted      bool      // while queued, it does not count against the size of the mailbox
	HasCommittedBody bool      // its sender cannot make it smaller, so its own size never refuses it
	CarriesWholeKey  bool      // its body may have MaxKeyBytes
	MayExceedState   bool      // what it adds moves on to other keys, or was stored before, so the limit of a state does not refuse it
	FreesMemory      bool      // it is accepted even if the member is short of memory

	// What runs it.

	IsScan         bool // no activation: the member that gets it asks the other members
	IsDelivery     bool // the delivery protocol of durable messages, in package messages
	BypassesActor  bool // the runner, without loading the actor's state
	OnlyObserves   bool // the runner, which reads the pages and starts no background work
	RunsStoredWork bool // the handlers of the durable messages or reminders that are due, if any

	// How it runs.

	IsWakeUp       bool // it only announces that the time in DuePage has come
	IsHint         bool // it changes nothing and has no answer, so it needs no round
	IsWatch        bool // it is a watcher's long poll; clients have a separate limit for these
	ReadsLocally   bool // if the core sends it and it writes nothing, it needs no round
	DelaysEviction bool // its activation may then be waiting for an answer
}

// Admission is the rule by which a mailbox accepts a message.
type Admission uint8

const (
	// AdmitUnlessFull is the rule for most methods.
	AdmitUnlessFull Admission = iota
	// AdmitUpToHalf refuses a message if the mailbox is more than half full.
	AdmitUpToHalf
	// AdmitAlways accepts a message even if the mailbox is full.
	AdmitAlways
)

var internalMethods = map[string]Method{
	TouchMethod:        {IsUncounted: true},
	IdleMethod:         {IsUncounted: true, ReadsLocally: true},
	DueMethod:          {IsUncounted: true, ReadsLocally: true, IsWakeUp: true, RunsStoredWork: true},
	StampMethod:        {},
	RestoreMethod:      {IsForRecords: true, IsForAbandoned: true, HasCommittedBody: true, CarriesWholeKey: true, MayExceedState: true},
	DeleteMethod:       {BypassesActor: true, FreesMemory: true, IsForAbandoned: true},
	EraseMethod:        {BypassesActor: true, FreesMemory: true, IsForAbandoned: true},
	ErasureMethod:      {BypassesActor: true, IsForAbandoned: true},
	ImportMethod:       {HasCommittedBody: true, CarriesWholeKey: true},
	WatchMethod:        {IsOpenToClients: true, PublicName: "watch", IsWatch: true, OnlyObserves: true},
	ReadLogMethod:      {IsOpenToClients: true, PublicName: "watch", IsWatch: true, OnlyObserves: true},
	ReadSegmentMethod:  {IsOpenToClients: true, PublicName: "watch"},
	ListsSegmentMethod: {IsForAbandoned: true},
	ImportLogMethod:    {MayExceedState: true},

	ResumeMethod:  {IsDelivery: true, BypassesActor: true, IsUncounted: true, ReadsLocally: true},
	NotifyMethod:  {IsDelivery: true, BypassesActor: true, DelaysEviction: true, IsHint: true, Admission: AdmitUpToHalf},
	FetchMethod:   {IsDelivery: true, BypassesActor: true, DelaysEviction: true, HasCommittedBody: true},
	DeliverMethod: {IsDelivery: true, RunsStoredWork: true, DelaysEviction: true, Admission: AdmitAlways},
	ControlMethod: {IsDelivery: true, BypassesActor: true, HasCommittedBody: true,
		IsForRecords: true, FreesMemory: true},

	MoveOutcomesMethod: {BypassesActor: true, IsUncounted: true, DelaysEviction: true, Admission: AdmitAlways},
	WriteOutcomeMethod: {BypassesActor: true, IsForRecords: true, HasCommittedBody: true, CarriesWholeKey: true},
	ReadOutcomeMethod:  {BypassesActor: true, IsForRecords: true},
	EraseOutcomeMethod: {BypassesActor: true, IsForRecords: true},

	ListMethod:    {IsOpenToClients: true, PublicName: "watch", IsScan: true},
	ChangesMethod: {IsOpenToClients: true, PublicName: "watch", IsScan: true, IsWatch: true},
}

// MethodOf returns the properties of the named method. For a method of an application, it reads
// only the first byte of the name.
func MethodOf(name string) Method {
	if !IsInternal(name) {
		return Method{}
	}
	return lookUpMethod(name)
}

func lookUpMethod(name string) Method {
	if m, ok := internalMethods[name]; ok {
		return m
	}
	switch {
	case strings.HasPrefix(name, FindMethodPrefix): // each index has its own permission
		return Method{IsOpenToClients: true, PublicName: name[len("@"):], IsScan: true}
	case strings.HasPrefix(name, "@msg."): // reserved for durable messages
		return Method{BypassesActor: true}
	}
	return Method{}
}
