// Package due keeps the times at which a key has work to do: its expiry, its reminders and its
// delayed messages. Each is a page of the key. Update writes the earliest time to protocol.DuePage,
// which the store indexes. The functions are pure: the time is an argument.
package due
