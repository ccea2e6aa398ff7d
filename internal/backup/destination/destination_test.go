package destination

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"chainmail/internal/test/testenv"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"s3://b/a//c/":                          "s3://b/a/c",
		"S3://b":                                "s3://b",
		"s3://b/a%20b":                          "s3://b/a%20b",
		"s3://b?region=x&endpoint=http://h:1":   "s3://b?endpoint=http://h:1&region=x",
		"s3://b/p?endpoint=http://[::1]:1/":     "s3://b/p?endpoint=http://%5B::1%5D:1/",
		"s3://key:hunter2@b":                    "no credentials",
		"s3://key:hun/ter2@b":                   "no credentials",
		"s3://b?endpoint=http://k:hunter2@h":    "no credentials",
		"s3://b?secret=hunter2":                 "its parameters",
		"s3://b?credentials=role":               "s3://b?credentials=role",
		"s3://b?credentials=key:hunter2":        "can only be role",
		"s3://b?credentials=role&profile=p":     "excludes a profile",
		"s3://b?region=":                        "its parameters",
		"s3://b?region=a&region=b":              "its parameters",
		"s3://b?endpoint=h:1":                   "write the endpoint",
		"s3://b?endpoint=https://h/bucket":      "write the endpoint",
		"s3://host:9000/b":                      "begin with the bucket",
		"s3:/b":                                 "s3://BUCKET",
		"https://b.s3.amazonaws.com/?s=hunter2": "s3://BUCKET",
	} {
		l, err := parseURL(text)
		isValid := strings.HasPrefix(want, "s3://b")
		if again, _ := parseURL(l.String()); isValid && (err != nil || l.String() != want || again != l) {
			t.Errorf("%s: got %s, %v; want %s", text, l, err, want)
		}
		if !isValid && (err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "ter2")) {
			t.Errorf("%s: got %v, want an error with %q and without the secret", text, err, want)
		}
		if MayHaveSecret(text) == isValid {
			t.Errorf("%s: MayHaveSecret is %v", text, isValid)
		}
	}
	for text, want := range map[string]string{"s3://b": "chainmail/server/s3", "~/b": "shell", "/b ": "space"} {
		if _, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", text, err, want)
		}
	}
}

func content(b []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(b)
		return err
	}
}

func TestDirectoryHasOnlyCompletePrivateFiles(t *testing.T) {
	ctx, root := t.Context(), filepath.Join(t.TempDir(), "new")
	d, _ := Open(Location{Path: root}, "")
	data := []byte(strings.Repeat("0123456", 100))
	if err := d.Write(ctx, "c/whole", content(data)); err != nil {
		t.Fatal(err)
	}
	if err := iotest.TestReader(io.NewSectionReader(d.File(ctx, "c/whole", 700), 0, 700), data); err != nil {
		t.Error(err)
	}
	if err := d.Write(ctx, "c/failed", func(io.Writer) error { return io.ErrNoProgress }); !errors.Is(err, io.ErrNoProgress) {
		t.Errorf("got %v, want the error of the writer", err)
	}
	for _, name := range []string{"c/killed", "c/foreign"} {
		upload, err := d.store.Create(ctx, name)
		if err != nil {
			t.Fatal(err)
		}
		defer upload.Abort(ctx)
	}
	if got, err := d.List(ctx, "c"); err != nil || !slices.Equal(got, []Entry{{Name: "whole", Bytes: 700}}) {
		t.Errorf("got %v, %v; want the whole file", got, err)
	}
	if err := d.DeleteUploads(ctx, "c", func(name string) bool { return name == "killed" }); err != nil {
		t.Error(err)
	}
	left, _ := filepath.Glob(root + "/c/*")
	if want := []string{root + "/c/foreign.part", root + "/c/whole"}; !slices.Equal(left, want) {
		t.Errorf("got %v, want %v", left, want)
	}
	for _, path := range append(left, root, root+"/c") {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s is not private: %v, %v", path, info, err)
		}
	}
}

func TestBackupsLeaveRoomForTheMember(t *testing.T) {
	const gib = 1 << 30
	for _, x := range []struct {
		free, size, sizeOfData uint64
		want                   bool
	}{{5, 100, 100, false}, {4, 100, 100, true}, {1, 100, 50, false}, {2, 3, 3, false}, {1, 3, 3, true}, {0, 0, 0, false}} {
		own := vfs.DiskUsage{AvailBytes: x.free * gib, TotalBytes: x.size * gib}
		if got := takesReserve(own, vfs.DiskUsage{TotalBytes: x.sizeOfData * gib}, 1); got != x.want {
			t.Errorf("%+v: got %v", x, got)
		}
	}
}

func TestPartsFitS3(t *testing.T) {
	var parts [][]byte
	w := partWriter{send: func(part []byte) error {
		parts = append(parts, slices.Clone(part))
		return nil
	}}
	data := bytes.Repeat([]byte("abc"), partBytes/3+1)
	w.Write(data[:5])
	w.Write(data[5:])
	if w.flush(); len(parts) != 2 || len(parts[0]) != partBytes || !bytes.Equal(slices.Concat(parts...), data) {
		t.Errorf("got %d parts, want a whole one and the rest", len(parts))
	}
	var sent int64
	for range 10_000 {
		sent += int64(partSizeAfter(sent))
	}
	if sent < 5e12 {
		t.Errorf("10,000 parts have %d bytes, want 5 TB", sent)
	}
}

// hangingStore ignores contexts, like a network file system.
type hangingStore struct {
	Store
	calls atomic.Int32
	end   chan struct{}
}

func (s *hangingStore) Delete(context.Context, string) error {
	s.calls.Add(1)
	<-s.end
	return nil
}

func TestHangingCallsFailAndAreBounded(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := &hangingStore{end: make(chan struct{})}
		d := New(Location{Path: "/nfs"}, s)
		for range 2 * MaxCalls {
			if err := d.Delete(t.Context(), "a"); err == nil || err.Error() != "delete /nfs/a: no answer within 1m0s" {
				t.Errorf("got %v, want a timeout", err)
			}
		}
		if got := s.calls.Load(); got != MaxCalls {
			t.Errorf("%d calls hang, want %d", got, MaxCalls)
		}
		close(s.end)
		if err := d.Delete(t.Context(), "a"); err != nil {
			t.Errorf("after the store is back: %v", err)
		}
	})
}
