// Package builtin provides commonly needed actor types: Locks, Queues and Maps. They use only
// package actor, so they also serve as examples of it. The cluster command registers all of them.
// An application lists the ones that it needs in chainmail.Config.Types.
//
//	want := builtin.Want{Holder: host, TTL: 30_000}
//	token, err := builtin.Acquire.Ask(ctx, node, "nightly-job", want)
//	id, err := builtin.Push.Ask(ctx, node, "mails", builtin.Item{Data: mail})
//	_, err = builtin.Set.Ask(ctx, node, "settings", builtin.Entry{Key: "theme", Value: "dark"})
package builtin

import "chainmail/actor"

// Types returns all types of this package.
func Types() []actor.Registered { return []actor.Registered{Locks, Queues, Maps} }
