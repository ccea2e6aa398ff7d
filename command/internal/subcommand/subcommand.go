// Package subcommand lets a package add a command to the programs that import it.
package subcommand

import (
	"io"

	"github.com/spf13/cobra"
)

// CLI is what a command needs from package command.
type CLI interface {
	// Stderr returns the stream for messages, and whether it is a terminal.
	Stderr() (w io.Writer, isTerminal bool)
	// Print writes a result in the format that the user has chosen. table writes it as a table.
	Print(result any, table func(io.Writer)) error
	// UsageError returns an error that ends the program with the exit code for wrong usage.
	UsageError(format string, args ...any) error
}

// Optional has the constructors of the added commands. Only init functions may append to it.
var Optional []func(CLI) *cobra.Command
