package inprocess

import (
	"chainmail"
	"chainmail/internal/member"
)

// Fail makes the engine of a member fail, as it does when its store fails.
func Fail(n *chainmail.Node, err error) { member.Of(n).Engine.Fail(err) }
