// Package rings builds each ring once for a whole process. With a hundred members, a ring takes ten
// milliseconds, and the log needs the same ones as the engine. It also remembers which replica sets
// the last step has changed.
package rings
