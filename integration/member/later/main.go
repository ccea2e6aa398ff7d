// Command later is integration/member as a later version that supports one more cluster version.
package main

import (
	"chainmail/command"
	"chainmail/integration/member/types"
	"chainmail/internal/upgrade"
)

func main() {
	upgrade.Features = append(upgrade.Features, "nothing; it is there for tests")
	types.IsLater = true
	command.Main(types.All()...)
}
