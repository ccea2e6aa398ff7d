//go:build !linux

package server

// raiseTimerSlack does nothing, because only Linux has a timer slack.
func raiseTimerSlack() {}
