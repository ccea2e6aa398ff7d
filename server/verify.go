package server

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
)

// content is the output of "snapshot save" and "snapshot verify".
type content struct {
	File string `json:"file"`
	restore.Summary
}

// flawError returns the error for a flaw of the named snapshot, or nil.
func flawError(file string, flaw error) error {
	if f, ok := errors.AsType[*restore.FlawError](flaw); ok {
		return fail(exitFailed, "use another snapshot if you have one", "%s %s", file, f.Flaw)
	}
	return flaw
}

// printContent prints x. aboutBase says whether the keys of its base are counted.
func (c *cli) printContent(x *content, aboutBase string) error {
	return c.Print(x, func(w io.Writer) {
		fmt.Fprintf(w, "snapshot %s of cluster %s, begun %s", x.ID, dash(x.Cluster), x.Began.Format(time.RFC3339))
		if x.Base != nil {
			fmt.Fprintf(w, ", based on %s, whose keys are %s below", oneLine(x.Base.File), aboutBase)
		}
		if x.ClusterVersion != 0 {
			fmt.Fprintf(w, "\ncluster version %d", x.ClusterVersion)
		}
		if x.Chainmail != "" {
			fmt.Fprintf(w, ", saved by Chainmail %s", oneLine(x.Chainmail))
		}
		fmt.Fprint(w, "\n\nTYPE\tKEYS\tBYTES\n")
		for _, t := range x.Types {
			fmt.Fprintf(w, "%s\t%d\t%d\n", t.Type, t.Keys, t.Bytes)
		}
	})
}

func snapshotVerifyCmd(c *cli) *cobra.Command {
	cmd := newCommand("verify FILE|DESTINATION", cobra.ExactArgs(1), "Read a whole snapshot and show what it contains")
	addAsOfFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in, err := c.openSnapshot(cmd, args[0])
		if err != nil {
			return err
		}
		defer in.Close()
		summary, err := restore.Verify(in.Chain, func(keys int) { c.progress("%d keys verified so far", keys) })
		if err != nil {
			return badSnapshot(err)
		}
		if err := c.printContent(&content{in.Path, *summary}, "included"); err != nil {
			return err
		}
		return flawError(in.Path, summary.Flaw())
	}
	return cmd
}

func badSnapshot(err error) error {
	if errors.Is(err, snapshot.ErrVersion) {
		return fail(exitFailed, "", "%w", err) // it has its own remedy
	}
	code := exitFailed
	if errors.Is(err, os.ErrNotExist) {
		code = exitUsage
	}
	return fail(code, "use another snapshot; in a destination, --as-of chooses an earlier one", "%w", err)
}
