// Command cluster is package command with the actor types lock, queue, map and cron.
package main

import (
	"os"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/command"
	_ "chainmail/command/demo"   // adds the command demo
	_ "chainmail/store/postgres" // store.backend can be postgres
)

func main() {
	os.Exit(command.Run(command.Program{
		Version: command.Version,
		Types:   []actor.Registered{lock.Type, queue.Type, cron.Type},
	}))
}
