// Command cluster is package command with the actor types lock, queue, map and cron.
package main

import (
	"chainmail/actor/cron"
	"chainmail/actor/dict"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/command"
	_ "chainmail/command/demo"   // adds the command demo
	_ "chainmail/store/postgres" // store.backend can be postgres
)

func main() { command.Main(lock.Type, queue.Type, dict.Type, cron.Type) }
