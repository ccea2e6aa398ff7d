// Package localuser checks which user of this machine is at the other end of a TCP connection. A
// member without credentials admits only its own user and root.
//
// Only Linux tells who owns a socket. On other systems, every connection passes. So does one that
// is not TCP, such as those of a test's network.
package localuser
