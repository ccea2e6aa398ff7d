// Package feeds implements watching all keys with a prefix. The changes of these keys are
// collected in a feed, which is a replicated key too. Package kinds has the logic. This package
// sends the messages: a [Keeper] does so for a member, and [Watch] for a watcher.
//
//	watcher ──@open──► registry     puts the prefix into the Raft log, and returns a feed position
//	        ──@keys──► registry     lists the keys
//	        ──@news──► each key     returns its present state
//	        ──@watch─► feed         returns the changes after the position, again and again
//
// A registry is a key without a state. Through it, clients reach the Raft log and the list of
// keys.
//
// Every message may be repeated or lost. Nothing here has to survive its process.
package feeds
