package destination

import (
	"bufio"
	"context"
	"io"
)

const (
	// partBytes is the size of the parts of an upload, and of the reads of a long file.
	partBytes = 8 << 20
	// S3 allows 10,000 parts. After maxEqualBytes, each has a thousandth of the size so far, which
	// suffices for 5 TB. Some stores accept only equal parts.
	maxEqualBytes = 5000 * partBytes
)

// Write creates a file with what fill writes. After an error, the file is complete or does not exist.
func (d *Destination) Write(ctx context.Context, name string, fill func(io.Writer) error) (err error) {
	var upload Upload
	err = d.call(ctx, "create", name, 0, func(ctx context.Context) (err error) {
		upload, err = d.store.Create(ctx, name)
		return err
	})
	if err != nil {
		return err
	}
	w := &partWriter{send: func(part []byte) error {
		return d.call(ctx, "write", name, len(part), func(ctx context.Context) error { return upload.Append(ctx, part) })
	}}
	if err = fill(w); err == nil {
		err = w.flush()
	}
	if err == nil {
		err = d.call(ctx, "complete", name, partBytes, upload.Commit)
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
	part []byte
	sent int64
	err  error // after it, part may still be in use
}

func (w *partWriter) Write(p []byte) (written int, _ error) {
	for written < len(p) && w.err == nil {
		size := partSizeAfter(w.sent)
		n := min(len(p)-written, size-len(w.part))
		w.part = append(w.part, p[written:written+n]...)
		written += n
		if len(w.part) == size {
			w.flush()
		}
	}
	return written, w.err
}

func (w *partWriter) flush() error {
	if w.err == nil && len(w.part) > 0 {
		w.err = w.send(w.part)
		w.sent += int64(len(w.part))
		w.part = w.part[:0]
	}
	return w.err
}

func partSizeAfter(sent int64) int {
	if sent < maxEqualBytes {
		return partBytes
	}
	return int(sent / 1000)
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
		part := make([]byte, min(int64(len(p)-n), partBytes, f.size-at)) // not p, because a call may outlive its timeout
		err := f.d.call(f.ctx, "read", f.name, len(part), func(ctx context.Context) error {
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
	return bufio.NewReaderSize(io.NewSectionReader(f, 0, f.size), int(min(f.size, partBytes)))
}
