package server

import (
	"encoding/json"
	"errors"
	"io"
	"os"

	"chainmail/internal/disk"
	"chainmail/internal/textio"
)

// stdio stands for standard input or output, in place of a file or a value.
const stdio = "-"

// openInput opens a file that a command reads, and returns its name for messages.
func (c *cli) openInput(path string) (in io.ReadCloser, name string, err error) {
	if path == stdio {
		return io.NopCloser(c.stdin.Reader), "standard input", nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, "", usage("%v", err)
	}
	return f, path, nil
}

// readText returns the text of a small file.
func (c *cli) readText(path string) (string, error) {
	in, name, err := c.openInput(path)
	if err != nil {
		return "", err
	}
	defer in.Close()
	content, err := textio.ReadAll(in, name)
	if err != nil {
		return "", usage("%v", err)
	}
	return content, nil
}

// readJSONArg returns the JSON in an argument, or that of standard input for stdio.
func (c *cli) readJSONArg(arg string) (_ json.RawMessage, err error) {
	if arg == stdio {
		if arg, err = c.readText(stdio); err != nil {
			return nil, err
		}
	}
	if !json.Valid([]byte(arg)) {
		return nil, usage(`%.200s is not JSON; a string needs double quotes, as in '"text"'`, arg)
	}
	return json.RawMessage(arg), nil
}

// badInput returns the error of a command that could not read its file, and so has sent nothing.
func badInput(err error) error {
	if errors.Is(err, disk.ErrScratch) {
		return fail(exitFailed, "set TMPDIR to a directory with room for the input", "%w; nothing was stored", err)
	}
	return fail(exitUsage, "correct the file or the flags", "%w; nothing was stored", err)
}

// writeOutput calls write for a file that a command writes; see disk.Replace.
func (c *cli) writeOutput(path string, write func(w io.Writer) error) error {
	if path != stdio {
		return outputError(disk.Replace(path, func(f *os.File) error { return write(f) }))
	}
	return write(c.stdout)
}

// outputError adds the exit code and the advice to an error of disk.Replace.
func outputError(err error) error {
	switch {
	case errors.As(err, new(*disk.NameError)):
		return usage("%v", err)
	case errors.As(err, new(*os.PathError)):
		return fail(exitFailed, "make room, or write the file to another disk", "%w", err)
	}
	return err
}
