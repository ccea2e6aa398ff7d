// Command later is integration/internal/member as a later program, with another workflow.
package main

import (
	"chainmail/integration/internal/member/types"
	"chainmail/server"
)

func main() {
	types.OrderVersion = 1
	server.Main(types.All()...)
}
