package server

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/snapshot"
)

// content summarizes a snapshot: its header, and the number of keys and bytes of each type.
type content struct {
	File string `json:"file"`
	snapshot.Head
	Types []typeContent `json:"types"`

	needsRecords bool // some key has moved outcomes to keys of protocol.OutcomeType, and they have not expired
	hasImports   bool // some key is under dedup.ImportedPrefix

	receivers map[protocol.Key]bool // of the calls that imported records have yet to send
}

type typeContent struct {
	Type  string `json:"type"`
	Keys  int    `json:"keys"`
	Bytes int    `json:"bytes"` // size of the keys' pages
}

func (x *content) add(k snapshot.Key) {
	byType := func(t typeContent, typ string) int { return strings.Compare(t.Type, typ) }
	i, found := slices.BinarySearchFunc(x.Types, k.Type, byType)
	if !found {
		x.Types = slices.Insert(x.Types, i, typeContent{Type: k.Type})
	}
	if moved := dedup.Outcome(k.Pages[dedup.MovedPage]); moved != nil && moved.ExpiresAt() > due.WallOf(time.Now()) {
		x.needsRecords = true
	}
	x.hasImports = x.hasImports || dedup.IsImported(k.Type, k.Key)
	if receiver, isPending := pendingCall(k); isPending {
		if x.receivers == nil {
			x.receivers = map[protocol.Key]bool{}
		}
		x.receivers[receiver] = true
	}
	x.Types[i].Keys++
	x.Types[i].Bytes += snapshot.Size(k)
}

func (x *content) hasType(matches func(typ string) bool) bool {
	return slices.ContainsFunc(x.Types, func(t typeContent) bool { return matches(t.Type) })
}

// flaw returns an error if a restore of the snapshot may break guarantees, although it writes all keys.
func (x *content) flaw() error {
	const hint = "use another snapshot if you have one"
	switch {
	case x.Uncoordinated:
		return fail(exitFailed, hint, "%s was saved without a leader, so %s", x.File, uncoordinatedRisk)
	case x.needsRecords && !slices.Contains(x.SavedTypes, protocol.OutcomeType): // Chainmail 0.1.0, with --type
		return fail(exitFailed, hint, "%s lacks some outcomes of idempotency keys, so their calls may run again", x.File)
	}
	return nil
}

const uncoordinatedRisk = "durable messages may be lost or run again, and so may calls with an idempotency key"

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
	cmd := newCommand("verify FILE|DESTINATION", cobra.ExactArgs(1), "Read a whole snapshot and show what it has")
	addAsOfFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		path, err := c.chooseSnapshot(cmd, args[0])
		if err != nil {
			return err
		}
		// Without a cluster, runs and cron jobs stay as they are. That changes no count of keys.
		x, err := c.verify(path, func(_, _ string) bool { return false }, func(snapshot.Key) bool { return true })
		if err != nil {
			return err
		}
		if err := c.printContent(x, "included"); err != nil {
			return err
		}
		return x.flaw()
	}
	return cmd
}

// verify reads, checks and converts a whole snapshot; see snapshot.Chain.Converted. It returns a summary
// of the keys for which want returns true.
func (c *cli) verify(path string, hasMethod snapshot.HasMethod, want func(snapshot.Key) bool) (*content, error) {
	in, err := c.openSnapshot(path)
	if err != nil {
		return nil, badSnapshot(err)
	}
	defer in.Close()
	x := &content{File: path, Head: in.Head, Types: []typeContent{}}
	keys := 0
	for k, err := range in.Converted(hasMethod) {
		if err != nil {
			return nil, badSnapshot(err)
		}
		keys++
		c.progress("%d keys verified so far", keys)
		if want(k) {
			x.add(k)
		}
	}
	return x, nil
}

func badSnapshot(err error) error {
	if errors.Is(err, snapshot.ErrVersion) {
		return fail(exitFailed, "", "%w", err) // it has its own remedy
	}
	code := exitFailed
	if errors.Is(err, os.ErrNotExist) {
		code = exitUsage
	}
	return fail(code, "use another snapshot", "%w", err)
}
