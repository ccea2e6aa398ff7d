// Package inprocess tests whole members in one process, through the public API. Most tests run in virtual
// time on the network of package chainmailtest. Those of TLS and discovery use loopback sockets.
package inprocess
