// Package workflow runs functions that survive crashes: durable execution, without a server or a database.
//
//	var Checkout = workflow.New("checkout", func(ctx workflow.Context, o Order) (Receipt, error) {
//		_, err := workflow.Call(ctx, "reserve", Reserve, o.Item, o.Count, workflow.Undo(Release, o.Item, o.Count))
//		if err != nil {
//			return Receipt{}, err
//		}
//		return workflow.Step(ctx, "charge", func(ctx context.Context) (Receipt, error) {
//			return payments.Charge(ctx, workflow.StepID(ctx), o.Price)
//		}, Refund.With(o.Price))
//	}, workflow.Options{UndoFuncs: []workflow.AnyUndoFunc{Refund}})
//
//	receipt, err := Checkout.Run(ctx, client, "order-17", order)
//
// A workflow is an actor type, so it belongs into chainmail.Config.Types. Each key is one run, and its state
// is the history of the run's steps. A run that waits needs no memory.
//
// # Replay
//
// The function is called again from its start whenever the run continues: after a wait, a crash or a move.
// A step that is in the history then returns its recorded result at once. So the code between steps must have
// no side effects, and must depend only on the input and on the results of steps. I/O, time.Now and random
// numbers belong into a [Step]. Deferred functions run each time the run stops to wait, in all branches at once.
// Use a [Compensation] for cleanup.
//
// Steps are found by name. A new program may change those that a run has not reached, and may remove and
// reorder those that it has left behind. A run that has passed the place of an added or renamed step is
// paused, unless the function checks [Version]. A name has 1 to 256 bytes, and may be used once in a run.
//
// # Statuses
//
//	pending --start--> running <--> waiting
//	                     |
//	                     +--> succeeded
//	                     +--> compensating --> failed, canceled
//
// A run is paused if its program is wrong: after a panic, a function that blocks outside a step, a name that
// is used twice, a message that differs in a replay, a result that cannot be decoded with all its set fields,
// a full history, or a compensation that fails. A paused run begins nothing, and still stores the results of
// the steps that have begun. It is tried again after 5 s, and then at growing intervals of up to 15 minutes,
// so a corrected program resumes it.
//
// Where a retry could do harm, the run waits for [Workflow.Resume] instead: if it was interrupted 10 times in
// quick succession and may be killing its process, if the last attempt of a step has panicked, if the
// outcome of a call that it has to compensate is unknown, or if a restore has set it back. The reason of the
// pause says so.
//
// Compensations are stored with their steps, so [Workflow.Cancel] needs no working function.
//
// # Values
//
// Inputs, outputs, signals and the results of steps are encoded with CBOR, and have at most 1 MiB each. The
// metadata of the call that starts a run (see actor.WithMetadata) is stored with the run. It is sent with its
// calls, and its steps can read it.
//
// A step begins only if the history is below the size limit of a state, with the room that the step and its
// compensation need. The results of steps that have begun may exceed that limit, up to about 8 MiB. If a result
// is too large even for that, the step is recorded without it, and the run is paused. Cancel compensates
// the step. Resume repeats it if it is a [Step], so that a corrected program can return less. Errors are cut to
// 2 KiB, and to 192 bytes in a long history.
package workflow
