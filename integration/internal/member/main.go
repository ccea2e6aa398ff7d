// Command member is the production binary with actor types of its own, for the tests of whole
// processes.
package main

import (
	_ "chainmail/engine/store/postgres" // store.backend can be postgres
	"chainmail/integration/internal/member/types"
	"chainmail/server"
)

func main() {
	server.Main(types.All()...)
}
