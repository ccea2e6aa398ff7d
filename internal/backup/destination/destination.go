package destination

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"chainmail/internal/syncx"
)

// Store is a kind of storage. Its names are relative to its Location, with slashes. It must be safe
// for concurrent use.
type Store interface {
	// List returns the complete files and the directories in dir. A missing dir is empty.
	List(ctx context.Context, dir string) ([]Entry, error)
	// ReadAt fills p. The error for a missing file matches fs.ErrNotExist.
	ReadAt(ctx context.Context, name string, p []byte, offset int64) error
	Create(ctx context.Context, name string) (Upload, error)
	// Delete removes a file, unless it is gone already.
	Delete(ctx context.Context, name string) error
	// DeleteUploads removes the unfinished uploads in dir for whose base names matches returns true.
	DeleteUploads(ctx context.Context, dir string, matches func(name string) bool) error
	Close()
}

// Upload is a file that is being written. Abort may be called while another method hangs.
type Upload interface {
	Append(ctx context.Context, part []byte) error
	// Commit makes the file durable, and gives it its name.
	Commit(ctx context.Context) error
	Abort(ctx context.Context) error
}

// Entry is a file or a directory in a listing.
type Entry struct {
	Name  string // without its directory
	Bytes int64
	Tag   string // changes when the file is written to: its ETag, or its time of modification
	IsDir bool
}

// ErrRefused is matched by an error of a Store after which the same call would fail again.
var ErrRefused = errors.New("the store refuses the request")

// OpenS3 opens a bucket, and sends no request for that. It is nil unless package server/s3 is imported.
var OpenS3 func(Location) (Store, error)

const (
	// callTimeout is how long a call of a Store may take, besides the time for its data.
	callTimeout = time.Minute
	// minBytesPerSecond is the slowest transfer that does not count as hanging.
	minBytesPerSecond = 128 << 10
	// repeatTimeout is how long a bucket may fail before a transfer ends, and loses all that it has done.
	repeatTimeout = 5 * time.Minute
	// cleanupTimeout is how long work goes on after its context has ended. It delays the stop of a member.
	cleanupTimeout = 500 * time.Millisecond
	// MaxCalls is the number of calls that run at once. It includes those that hang, and so bounds
	// the threads and the memory that they hold.
	MaxCalls = 8
)

// Destination is a Store whose calls cannot hang. It is safe for concurrent use.
type Destination struct {
	Location
	// Repeating is called with the error after which a piece is repeated, and with nil once that has succeeded.
	// It may be nil. Set it before the first call.
	Repeating func(error)

	store Store
	calls chan struct{} // a semaphore with the capacity MaxCalls
}

// Open returns the destination at l, and does not touch it yet. Its files never take the last
// space on the file system of dataDir, which may be "".
func Open(l Location, dataDir string) (*Destination, error) {
	if l.Bucket == "" {
		return New(l, directory{l.Path, dataDir}), nil
	}
	store, err := OpenS3(l)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", l, err)
	}
	return New(l, store), nil
}

// New returns a destination in any store.
func New(l Location, s Store) *Destination {
	return &Destination{Location: l, store: s, calls: make(chan struct{}, MaxCalls)}
}

// Close closes the idle connections.
func (d *Destination) Close() { d.store.Close() }

// IsInAmazon reports whether the store is Amazon S3 itself, and not another one with its API.
func (d *Destination) IsInAmazon() bool {
	bucket, ok := d.store.(interface{ IsInAmazon() bool })
	return ok && bucket.IsInAmazon()
}

// List returns the complete files and the directories in dir. A missing dir is empty.
func (d *Destination) List(ctx context.Context, dir string) ([]Entry, error) {
	var entries []Entry
	err := d.call(ctx, "list", dir, 0, func(ctx context.Context) (err error) {
		entries, err = d.store.List(ctx, dir)
		return err
	})
	if err != nil {
		return nil, err
	}
	return entries, nil
}

// Delete removes a file, unless it is gone already.
func (d *Destination) Delete(ctx context.Context, name string) error {
	return d.call(ctx, "delete", name, 0, func(ctx context.Context) error { return d.store.Delete(ctx, name) })
}

// DeleteUploads removes what killed writers have left in dir, if matches accepts the name of their file.
func (d *Destination) DeleteUploads(ctx context.Context, dir string, matches func(name string) bool) error {
	return d.call(ctx, "delete the unfinished files in", dir, 0, func(ctx context.Context) error {
		return d.store.DeleteUploads(ctx, dir, matches)
	})
}

// transfer is call for a piece of a long transfer. It repeats f for a bucket. A file system repeats its requests
// itself, and its errors last.
func (d *Destination) transfer(ctx context.Context, verb, name string, bytes int, f func(context.Context) error) error {
	// An attempt may outlive its timeout, and succeed. A part must not be appended again then.
	turn := make(chan struct{}, 1)
	isDone := false
	attempt := func(ctx context.Context) error {
		turn <- struct{}{}
		defer func() { <-turn }()
		if isDone {
			return nil
		}
		err := f(ctx)
		isDone = err == nil
		return err
	}
	pauses := syncx.Backoff{First: time.Second, Max: 15 * time.Second}
	for n, began := 0, time.Now(); ; n++ {
		err := d.call(ctx, verb, name, bytes, attempt)
		isFinal := err == nil || d.Bucket == "" || errors.Is(err, ErrRefused) || errors.Is(err, fs.ErrNotExist)
		if d.Repeating != nil && (!isFinal || n > 0) && ctx.Err() == nil {
			d.Repeating(err)
		}
		if isFinal || time.Since(began) > repeatTimeout {
			return err
		}
		if !syncx.Sleep(ctx, pauses.Delay(n)) {
			return fmt.Errorf("%w; %w", err, context.Cause(ctx))
		}
	}
}

// call runs f, which transfers the given number of bytes, in a goroutine. After an error, f may
// still be running, so the caller must not use what f writes to.
func (d *Destination) call(ctx context.Context, verb, name string, bytes int, f func(context.Context) error) error {
	timeout := callTimeout + time.Duration(bytes/minBytesPerSecond)*time.Second
	ctx, done := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no answer within %s", timeout))
	defer done()
	if err := d.run(ctx, f); err != nil {
		return fmt.Errorf("%s %s: %w", verb, d.Join(name), err)
	}
	return nil
}

func (d *Destination) run(ctx context.Context, f func(context.Context) error) error {
	if ctx.Err() != nil { // the select below would choose at random
		return context.Cause(ctx)
	}
	select {
	case d.calls <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	result := make(chan error, 1)
	go func() {
		defer func() { <-d.calls }()
		result <- f(ctx)
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	// Only a call that really hangs may outlive its member.
	select {
	case err := <-result:
		if err == nil {
			return nil
		}
	case <-time.After(cleanupTimeout):
	}
	return context.Cause(ctx)
}
