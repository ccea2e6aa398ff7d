// Command later is integration/member as a later version that supports one more cluster version.
package main

import (
	"slices"

	"chainmail/actor"
	"chainmail/actor/dict"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/command"
	"chainmail/integration/member/types"
	"chainmail/internal/upgrade"
)

func main() {
	upgrade.Features = append(upgrade.Features, "nothing; it is there for tests")
	command.Main(slices.Concat([]actor.Registered{lock.Type, queue.Type, dict.Type}, types.All())...)
}
