package chainmail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/internal/backup"
	"chainmail/internal/disk"
	"chainmail/internal/errorx"
	"chainmail/internal/restore"
	"chainmail/internal/rows"
	"chainmail/internal/save"
	"chainmail/internal/snapshot"
	"chainmail/internal/textio"
	"chainmail/internal/transfer"
)

// This file connects Admin to the operations that the commands run too. It only converts options, results and errors.

func (o operator) Save(ctx context.Context, path string, opt admin.SaveOptions) (admin.Saved, error) {
	r, err := save.Run(ctx, save.Member{Self: o.n.self},
		save.Options{Path: path, Base: opt.Base, Types: opt.Types, Overwrite: opt.Overwrite})
	if err != nil {
		return admin.Saved{}, classify(err)
	}
	saved := admin.Saved{Path: r.File}
	for _, t := range r.Types {
		saved.Keys += t.Keys
		saved.Bytes += int64(t.Bytes)
	}
	if r.Flaw != nil {
		return saved, errorx.WithCause(r.Flaw, ErrFlawed)
	}
	return saved, nil
}

func (o operator) Restore(ctx context.Context, from string, opt admin.RestoreOptions) (admin.Restored, error) {
	if opt.Key != "" && opt.Type == "" { // the restore would take all keys
		return admin.Restored{}, errorx.Errorf(ErrBadInput, "the key %q needs a type", opt.Key)
	}
	if opt.Key != "" && opt.Prefix != "" {
		return admin.Restored{}, errorx.Errorf(ErrBadInput, "the key %q cannot be combined with a prefix", opt.Key)
	}
	in, err := backup.Open(ctx, from, backup.OpenOptions{AsOf: opt.AsOf})
	if err != nil {
		return admin.Restored{}, classify(err)
	}
	defer in.Close()
	options := restore.Options{Type: opt.Type, Key: opt.Key, Prefix: opt.Prefix, Overwrite: opt.Overwrite, DryRun: opt.DryRun}
	r, err := restore.Run(ctx, restore.OnMember(o.n.self, o.Limits().Queued), in.Chain, options)
	if refusal, ok := errors.AsType[*restore.RefusedError](err); ok {
		err = fmt.Errorf("%w; %s", err, refusal.Remedy)
	}
	return admin.Restored{Path: in.Path, Written: r.Written, Same: r.Same, Kept: r.Kept, Expired: r.Expired, Erased: r.Erased,
		DeadLetters: r.DeadLetters, PausedRuns: r.PausedRuns, SkippedTicks: r.SkippedTicks, AbandonedTypes: r.AbandonedTypes,
	}, classify(cmp.Or(err, r.Incomplete(options)))
}

func (o operator) Export(ctx context.Context, typ string, w io.Writer, opt admin.ExportOptions) (admin.Exported, error) {
	cluster := transfer.Member{Self: o.n.self}
	out, err := rows.ToStates(ctx, w, cluster, typ, opt)
	if err != nil {
		return admin.Exported{}, err
	}
	return transfer.Export(out, transfer.Rows(ctx, cluster, typ, transfer.FirstQuery(opt.Prefix, opt.After, opt.ByToken)))
}

func (o operator) Import(ctx context.Context, typ string, r io.Reader, opt admin.ImportOptions) (admin.Imported, error) {
	x := transfer.Import{Cluster: transfer.Member{Self: o.n.self}, Type: typ, Name: "input",
		Keep: !opt.Overwrite, DryRun: opt.DryRun, Timeout: transfer.BatchTimeout}
	columns, err := x.Cluster.Columns(ctx, typ)
	if err != nil {
		return admin.Imported{}, err
	}
	format := rows.Format{Key: opt.KeyColumn, IsCSV: opt.CSV, Encoding: opt.Encoding, Header: opt.Header, Columns: opt.Columns,
		Null: opt.Null, Separator: opt.Separator, Decimal: opt.Decimal}
	var notes []string
	in := rows.Input{Reader: contextReader{ctx, r}, Name: x.Name, Format: format,
		Note: func(text string) { notes = append(notes, withOptionNames(text)) }, Progress: func(int) {}}
	spool, err := in.States(columns)
	if err != nil {
		return admin.Imported{Notes: notes}, errorx.WithCause(errors.New(withOptionNames(err.Error())), classify(err))
	}
	defer spool.Close()
	total, err := x.Run(ctx, spool)
	total.Notes = notes
	return total, classify(err)
}

// withOptionNames turns the flags in the advice of package rows into options. It keeps what that quotes from the file.
func withOptionNames(text string) string {
	return flagOrQuote.ReplaceAllStringFunc(text, func(match string) string {
		if strings.HasSuffix(match, `"`) {
			return match
		}
		return importFlags.Replace(match)
	})
}

var flagOrQuote = regexp.MustCompile(`"actors import" reads with --csv|--\w+|"(\\.|[^"\\\n])*"`)

var importFlags = strings.NewReplacer("--key", "ImportOptions.KeyColumn", "--encoding", "ImportOptions.Encoding",
	"--header", "ImportOptions.Header", "--columns", "ImportOptions.Columns", "--null", "ImportOptions.Null",
	"--separator", "ImportOptions.Separator", "--decimal", "ImportOptions.Decimal",
	`"actors import" reads with --csv`, "needs ImportOptions.CSV")

// contextReader ends with its context.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (c contextReader) Read(p []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.r.Read(p)
}

func (o operator) FinalizeUpgrade(ctx context.Context, opt admin.UpgradeOptions) (version int, _ error) {
	if opt.Type != "" {
		u, err := o.n.coord.FinalizeSchema(ctx, opt.Type)
		return u.Version, err
	}
	u, err := o.n.coord.FinalizeUpgrade(ctx)
	return u.Version, err
}

// classify lets the error of an operation match the sentinel that Admin documents for it, if there is one.
func classify(err error) error {
	switch {
	case has[*restore.InterruptedError](err), has[*transfer.StoreError](err):
		return errorx.WithCause(err, ErrInterrupted)
	case has[*restore.KeptError](err), has[*restore.MissingMembersError](err):
		return errorx.WithCause(err, ErrIncomplete)
	case has[*restore.FlawError](err):
		return errorx.WithCause(err, ErrFlawed)
	case has[*restore.VersionError](err), has[*restore.RefusedError](err):
		return errorx.WithCause(err, ErrRefused)
	case has[*textio.Error](err), has[*restore.ReadError](err), has[*disk.NameError](err), backup.IsUnusable(err),
		slices.ContainsFunc(badInputs, func(bad error) bool { return errors.Is(err, bad) }):
		return errorx.WithCause(err, ErrBadInput)
	}
	return err
}

var badInputs = []error{rows.ErrFormat, save.ErrOptions, save.ErrExists, save.ErrNoBase, snapshot.ErrBaseVersion, restore.ErrNotInSnapshot,
	backup.ErrLocation, backup.ErrNoBackups, backup.ErrAmbiguous, backup.ErrOneFile, backup.ErrFuture, backup.ErrTooEarly, backup.ErrClock}

func has[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}
