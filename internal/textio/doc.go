// Package textio reads what people write: files, request bodies and durations.
//
// Text is UTF-8, or UTF-16 after a byte order mark. No other encoding is guessed, and invalid text is
// an error with its line: nothing is replaced. A line ends with LF, CRLF or CR. The functions that keep
// text in memory stop reading at a limit.
package textio
