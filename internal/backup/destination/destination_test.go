package destination

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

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
		"s3://key:hunter2@b":                    "must not contain credentials",
		"s3://key:hun/ter2@b":                   "must not contain credentials",
		"s3://b?endpoint=http://k:hunter2@h":    "must not contain credentials",
		"s3://b?secret=hunter2":                 "the allowed parameters",
		"s3://b?credentials=role":               "s3://b?credentials=role",
		"s3://b?credentials=key:hunter2":        `must be "role"`,
		"s3://b?credentials=role&profile=p":     `cannot be combined with "profile"`,
		"s3://b?sse=aws:kms&kms_key=arn:key/1":  "s3://b?kms_key=arn:key/1&sse=aws:kms",
		"s3://b?sse=AES256&kms_key=k":           `"kms_key" requires`,
		"s3://b?sse=hunter2":                    `must be "AES256"`,
		"s3://b?region=":                        "the allowed parameters",
		"s3://b?region=a&region=b":              "the allowed parameters",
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
	if got, err := d.List(ctx, "c"); err != nil || len(got) != 1 || got[0].Name != "whole" || got[0].Bytes != 700 {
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

func TestPartsFitS3AndTheMemory(t *testing.T) {
	const plenty = 1 << 30
	for _, x := range []struct {
		file           int64
		maxBytes, want int
	}{
		{0, plenty, minPartBytes}, {40e9, plenty, minPartBytes}, {1e12, plenty, 200e6 + 2}, {1e12, 150e6, 150e6},
		{1e12, 50e6, 100e6 + 1}, {100e9, 1e6, 10e6 + 1}, {1e12, 1e6, 0},
	} {
		if got, err := PartBytes(x.file, x.maxBytes); got != x.want || (err != nil) != (got == 0) {
			t.Errorf("%+v: got %d, %v", x, got, err)
		}
	}
	s := new(flakyStore)
	d := New(Location{Bucket: "b"}, s)
	data := bytes.Repeat([]byte("abc"), maxParts)
	if err := d.WriteInParts(t.Context(), "a", 3, content(data)); err != nil || !bytes.Equal(slices.Concat(s.parts...), data) {
		t.Errorf("got %d parts, %v; want all", len(s.parts), err)
	}
	if slices.ContainsFunc(s.parts, func(part []byte) bool { return len(part) != 3 }) {
		t.Error("the parts are not equal")
	}
	if err := d.WriteInParts(t.Context(), "a", 2, content(data)); err == nil || !strings.Contains(err.Error(), "limits.memory") {
		t.Errorf("got %v, want an error for too many parts", err)
	}
}

// flakyStore is a store with one file. It calls fault, unless that is nil, before each part, read and commit.
type flakyStore struct {
	Store
	fault func() error
	parts [][]byte
}

func (s *flakyStore) Create(context.Context, string) (Upload, error) { return s, nil }

func (s *flakyStore) Abort(context.Context) error { return nil }

func (s *flakyStore) Commit(context.Context) error {
	if s.fault == nil {
		return nil
	}
	return s.fault()
}

func (s *flakyStore) Append(ctx context.Context, part []byte) error {
	err := s.Commit(ctx)
	if err == nil {
		s.parts = append(s.parts, slices.Clone(part))
	}
	return err
}

func (s *flakyStore) ReadAt(ctx context.Context, _ string, p []byte, offset int64) error {
	copy(p, slices.Concat(s.parts...)[offset:])
	return s.Commit(ctx)
}

func TestTransferRepeatsOnlyItsLastPiece(t *testing.T) {
	errBusy := errors.New("slow down")
	for name, x := range map[string]struct {
		bucket string
		err    error         // of the faulty call, and of all others until the trouble ends
		lasts  time.Duration // how long
		want   error
	}{
		"short outage": {"b", errBusy, 4 * time.Minute, nil},
		"long outage":  {"b", errBusy, time.Hour, errBusy},
		"late success": {"b", nil, 90 * time.Second, nil},
		"refusal":      {"b", ErrRefused, time.Second, ErrRefused},
		"missing file": {"b", fs.ErrNotExist, time.Second, fs.ErrNotExist},
		"directory":    {"", errBusy, time.Second, errBusy},
	} {
		for faultyCall := 1; faultyCall <= 5; faultyCall++ { // three parts, the commit and a read
			testenv.VirtualTime(t, func(t *testing.T) {
				var calls int
				var until time.Time
				s := &flakyStore{fault: func() error {
					if calls++; calls == faultyCall {
						until = time.Now().Add(x.lasts)
					}
					if x.err == nil {
						time.Sleep(time.Until(until))
					} else if time.Now().Before(until) {
						return x.err
					}
					return nil
				}}
				d := New(Location{Bucket: x.bucket}, s)
				var got []byte
				err := d.WriteInParts(t.Context(), "a", 2, content([]byte("abcde")))
				if err == nil {
					got, err = io.ReadAll(d.File(t.Context(), "a", 5).Stream())
				}
				if !errors.Is(err, x.want) || err == nil && string(got) != "abcde" {
					t.Errorf("%s at call %d: got %q, %v; want the error %v", name, faultyCall, got, err, x.want)
				}
			})
		}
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
