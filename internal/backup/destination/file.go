package destination

import (
	"bufio"
	"context"
	"fmt"
	"io"
)

const (
	// minPartBytes is the usual size of the parts of an upload, and that of the reads of a long file.
	minPartBytes = 8 << 20
	// maxParts is the limit of S3. Some stores accept only equal parts, so they cannot grow as it comes near.
	maxParts = 10_000
	// maxOverdraft is how many times its account a part may take, if the backup would otherwise fail.
	maxOverdraft = 4
)

// PartBytes returns the size of the parts for a file of about fileBytes. It leaves room for twice as much, if such a
// part fits into memoryBytes. It fails if even the smallest part that suffices would endanger the member.
func PartBytes(fileBytes int64, memoryBytes int) (int, error) {
	memoryBytes = max(memoryBytes, minPartBytes)
	needed := int(fileBytes/maxParts) + 1
	if needed/maxOverdraft > memoryBytes {
		return 0, fmt.Errorf("a bucket takes %d GB of keys only in parts of %d MiB, which this member cannot hold; "+
			"raise limits.memory, or back up into a directory", fileBytes/1e9, needed>>20)
	}
	return max(min(2*needed, memoryBytes), needed, minPartBytes), nil
}

// Write creates a file with what fill writes. After an error, the file is complete or does not exist.
func (d *Destination) Write(ctx context.Context, name string, fill func(io.Writer) error) error {
	return d.WriteInParts(ctx, name, minPartBytes, fill)
}

// WriteInParts is like Write, with parts of the size that PartBytes has returned. It holds one in memory.
func (d *Destination) WriteInParts(ctx context.Context, name string, partBytes int, fill func(io.Writer) error) (err error) {
	var upload Upload
	err = d.call(ctx, "create", name, 0, func(ctx context.Context) (err error) {
		upload, err = d.store.Create(ctx, name)
		return err
	})
	if err != nil {
		return err
	}
	parts := 0
	w := &partWriter{size: partBytes, send: func(part []byte) error {
		if parts++; parts > maxParts && d.Bucket != "" {
			return fmt.Errorf("write %s: it needs more than %d parts of %d MiB; raise limits.memory, "+
				"so that they may be larger",
				d.Join(name), maxParts, partBytes>>20)
		}
		return d.transfer(ctx, "write", name, len(part), func(ctx context.Context) error { return upload.Append(ctx, part) })
	}}
	if err = fill(w); err == nil {
		err = w.flush()
	}
	if err == nil {
		err = d.transfer(ctx, "complete", name, minPartBytes, upload.Commit)
	}
	if err != nil {
		ctx, done := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer done()
		d.run(ctx, upload.Abort) // otherwise, DeleteUploads does it
	}
	return err
}

// partWriter cuts a stream into the parts of an upload.
type partWriter struct {
	send func(part []byte) error
	size int
	part []byte
	err  error // after it, part may still be in use
}

func (w *partWriter) Write(p []byte) (written int, _ error) {
	for written < len(p) && w.err == nil {
		n := min(len(p)-written, w.size-len(w.part))
		// Most files are small. But if append grew a large part, it would take twice the memory.
		if len(w.part)+n > minPartBytes/8 && cap(w.part) < w.size {
			w.part = append(make([]byte, 0, w.size), w.part...)
		}
		w.part = append(w.part, p[written:written+n]...)
		written += n
		if len(w.part) == w.size {
			w.flush()
		}
	}
	return written, w.err
}

func (w *partWriter) flush() error {
	if w.err == nil && len(w.part) > 0 {
		w.err = w.send(w.part)
		w.part = w.part[:0]
	}
	return w.err
}

// File reads a file of a Destination. It keeps no buffer, because a leader opens all files of a chain at once.
type File struct {
	ctx  context.Context
	d    *Destination
	name string
	size int64
}

// File returns a reader of a listed file. Its reads fail when ctx ends.
func (d *Destination) File(ctx context.Context, name string, size int64) *File {
	return &File{ctx: ctx, d: d, name: name, size: size}
}

// Size returns the size of the file in bytes.
func (f *File) Size() int64 { return f.size }

// Close does nothing, because a File holds no connection.
func (f *File) Close() error { return nil }

// ReadAt implements io.ReaderAt. Each call is a request to the store, or several for more than a part.
func (f *File) ReadAt(p []byte, offset int64) (n int, _ error) {
	for n < len(p) {
		at := offset + int64(n)
		if at >= f.size {
			return n, io.EOF
		}
		part := make([]byte, min(int64(len(p)-n), minPartBytes, f.size-at)) // not p, because a call may outlive its timeout
		err := f.d.transfer(f.ctx, "read", f.name, len(part), func(ctx context.Context) error {
			return f.d.store.ReadAt(ctx, f.name, part, at)
		})
		if err != nil {
			return n, err
		}
		n += copy(p[n:], part)
	}
	return n, nil
}

// Stream returns a reader of the whole file that needs few requests.
func (f *File) Stream() io.Reader {
	return bufio.NewReaderSize(io.NewSectionReader(f, 0, f.size), int(min(f.size, minPartBytes)))
}
