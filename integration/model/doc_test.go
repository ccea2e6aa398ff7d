// Package model checks two Promela models with the model checker spin. key.pml has the rules for
// one key. messages.pml has the rules for durable messages between two keys, and for their
// snapshots. The test searches two kinds of spaces: those in which nothing may go wrong, and
// variants with a changed rule, in which the search must find an error. "make model" runs it. No
// program imports this package.
package model
