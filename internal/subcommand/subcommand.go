// Package subcommand is a registry of optional subcommands. A package registers its subcommand
// here, which adds it to every binary that imports that package.
package subcommand

import (
	"io"

	"github.com/spf13/cobra"
)

// CLI lets an optional subcommand print results, messages and usage errors as the built-in
// commands do.
type CLI interface {
	// Stderr returns the stream for messages, and whether it is a terminal.
	Stderr() (w io.Writer, isTerminal bool)
	// Print writes result in the format chosen with --format. For the table format, it calls
	// table.
	Print(result any, table func(io.Writer)) error
	// UsageError returns an error that ends the program with the exit code for wrong usage.
	UsageError(format string, args ...any) error
}

// Optional holds the constructors of the registered subcommands. Only init functions may append to
// it.
var Optional []func(CLI) *cobra.Command
