// Command cluster is package command with the actor types of package builtin.
package main

import (
	"chainmail/actor/builtin"
	"chainmail/command"
	_ "chainmail/command/demo"   // adds the command demo
	_ "chainmail/store/postgres" // store.backend can be postgres
)

func main() { command.Main(builtin.Types()...) }
