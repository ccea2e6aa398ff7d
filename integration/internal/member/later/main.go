// Command later is integration/internal/member as a later version that supports one more cluster version.
package main

import (
	"chainmail/integration/internal/member/types"
	"chainmail/internal/upgrade"
	"chainmail/server"
)

func main() {
	upgrade.Features = append(upgrade.Features, "nothing; it is there for tests")
	types.IsLater = true
	server.Main(types.All()...)
}
