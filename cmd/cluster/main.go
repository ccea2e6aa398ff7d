// Command cluster is package server with the actor types lock, queue and cron.
package main

import (
	"os"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	_ "chainmail/engine/store/postgres" // store.backend can be postgres
	_ "chainmail/internal/demo"         // adds the command demo
	"chainmail/server"
	_ "chainmail/server/s3" // backup.to can be a bucket
)

func main() {
	os.Exit(server.Run(server.Program{
		Version: server.Version,
		Types:   []actor.Registered{lock.Type, queue.Type, cron.Type},
	}))
}
