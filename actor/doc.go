// Package actor defines an application's own actor types: a struct for the state, and a function
// for each message.
//
//	type Account struct {
//		Owner   string
//		Balance int64
//		Moves   actor.List[Move]
//	}
//
//	func deposit(ctx context.Context, a *Account, amount int64) (int64, error) {
//		a.Balance += amount
//		return a.Balance, nil
//	}
//
//	func balance(ctx context.Context, a *Account, _ actor.None) (int64, error) {
//		return a.Balance, nil
//	}
//
//	var (
//		Accounts = actor.NewType("bank.account", actor.Options[Account]{})
//		Deposit  = actor.Handle(Accounts, "deposit", deposit)
//		Balance  = actor.Query(Accounts, "balance", balance)
//	)
//
//	node, err := chainmail.Start(ctx, chainmail.Config{Dev: true, Types: []actor.Registered{Accounts}})
//	sum, err := Deposit.Ask(ctx, node, "alice", 10)
//
// The caller is answered after the handler's changes are committed to the key's replicas. If the
// handler returns an error or panics, its changes are undone. The member that owns a key runs its
// messages one at a time.
//
// # State
//
// Each exported field is one page. A page is the unit of replication: a change sends the whole
// page. Fields with the tag `page:"-"` are not persisted: they last only as long as the activation,
// which is the key's live instance on its owner.
//
// No other field becomes zero silently. A type is refused if its state, messages or answers have an
// unexported field, or one that the codec omits because of `json:"-"`. Add `page:"-"` if the field
// may be lost. To keep a field but hide it from JSON, write `json:"-" cbor:"name"`. Functions,
// channels and mutexes need no tag, and a custom Codec is not checked.
//
// Each call sees the state that it would see after the key has moved. A state keeps the zones of
// times, the types of values in interfaces, and the difference between nil and empty. A write that
// cannot be kept fails, and names the field: an interface must not hold a type of the application.
// When a handler returns, times lose their monotonic readings, and time.Local becomes the zone that
// it stands for. Pointers, slices and maps that share memory get copies. A value with its own
// marshaling methods becomes what they decode.
//
// The container types [Map], [List] and [Blob] have a page for each entry or block, so that a small
// change of a big state stays small on the wire. A container is a field of the state, or of a struct
// nested in it by value. Such a struct has a page for each of its fields, so giving it its first
// container, or removing its last one, needs a migration. A [Log] is a container that may outgrow
// the state, and that others can follow.
//
// A container that is assigned to another field shares its content with the original until the
// handler returns. To move the content, assign a new container to the original field afterwards.
//
// Data that a newer version of the application has written, and that this version does not know,
// is preserved. This applies to whole pages, and to unknown fields of a struct, of a map's value
// or of a container's entry. A changed element of a slice cannot be told apart from a new one. So
// while members have the newer version, a write that may have changed an element with such a field
// set fails with rpc.ErrUnavailable.
//
// The tag `page:"NAME"` overrides the name of a field's page. To rename a field in the code
// without a migration, keep the old name in its tag:
//
//	Owner string `page:"Name"` // was called Name
//
// If the new struct cannot read the old pages, or has to compute something from them, raise
// Options.SchemaVersion and convert the states with Options.Migrate:
//
//	var Accounts = actor.NewType("bank.account", actor.Options[Account]{SchemaVersion: 1, Migrate: migrate})
//
//	func migrate(old *actor.PreviousState, a *Account) error {
//		var was struct{ Balance float64 } // the fields of schema version 0 that are needed
//		if err := old.Read(&was); err != nil {
//			return err
//		}
//		a.Balance = int64(math.Round(was.Balance * 100))
//		return nil
//	}
//
// At first, members with the new binary own no keys of the type, so they can be rolled back. The
// rollout becomes final by itself when some keys would otherwise have no owner, and "cluster status"
// says when that will be. A member whose binary could not read the stored states or messages is
// refused; see Options.SchemaVersion.
//
// After that, each state is converted once, when its key gets a message. The members also convert
// unused keys in the background, a few at a time.
//
// # Existence
//
// A key is created by the first successful call of a method defined with Handle, and exists until
// a handler calls Turn.Delete. Its state may be the zero value. A query for a key that does not
// exist sees the zero value plus any changes by OnActivate, but nothing is stored, and neither
// timers nor Run start.
//
// # Concurrency
//
// While a handler runs, no other code uses the state. The handler must not keep the state or pass
// it to other goroutines. Package-level functions and Types are safe for concurrent use. The
// containers also work without a cluster: their zero values hold data in memory.
package actor
