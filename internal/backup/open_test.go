package backup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chainmail/internal/snapshot"
)

// writeTo copies the backups into a directory.
func (c *cluster) writeTo(dir string) {
	c.locked(func() {
		for name, data := range c.files {
			path := filepath.Join(dir, name)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600)); err != nil {
				c.t.Error(err)
			}
		}
	})
}

func TestOpenChoosesOrSaysWhyNot(t *testing.T) {
	withCluster(t, threes, func(t *testing.T, c *cluster) {
		first := time.Now()
		time.Sleep(time.Minute)
		dir, all := t.TempDir(), c.catalog().Backups
		c.writeTo(dir)
		pathOf := func(b Backup) string { return filepath.Join(dir, clusterID, b.Name()) }
		mistyped := filepath.Join(dir, "mistyped")
		for _, x := range []struct {
			from    string
			asOf    time.Time
			want    Backup
			wantErr error
		}{
			{from: dir, want: all[1]},
			{from: filepath.Join(dir, clusterID), asOf: first, want: all[0]},
			{from: pathOf(all[0]), want: all[0]},
			{from: pathOf(all[0]), asOf: first, wantErr: ErrOneFile},
			{from: dir, asOf: first.Add(-time.Hour), wantErr: ErrTooEarly},
			{from: dir, asOf: first.Add(time.Hour), wantErr: ErrFuture},
			{from: t.TempDir(), wantErr: ErrNoBackups},
			{from: "s3://", wantErr: ErrLocation},
			{from: filepath.Join(mistyped, all[0].Name()), wantErr: fs.ErrNotExist},
		} {
			s, err := Open(t.Context(), x.from, OpenOptions{AsOf: x.asOf})
			if !errors.Is(err, x.wantErr) || err == nil && s.Path != pathOf(x.want) {
				t.Errorf("%+v: got %+v, %v", x, s, err)
			}
			if err == nil {
				s.Close()
			}
		}
		if left, _ := filepath.Glob(dir + "/*/*"); len(left) != len(all) {
			t.Errorf("got the files %v, want only the backups", left)
		}
		if _, err := os.Stat(mistyped); err == nil {
			t.Errorf("%s was created", mistyped)
		}

		// Chainmail 0.6.1 marks only the name.
		marked := all[1]
		marked.IsDuringRestore = true
		if err := os.Rename(pathOf(all[1]), pathOf(marked)); err != nil {
			t.Fatal(err)
		}
		_, err := Open(t.Context(), dir, OpenOptions{})
		if !errors.Is(err, ErrAmbiguous) || !strings.HasSuffix(err.Error(), pathOf(all[0])) {
			t.Errorf("got %#v, want a refusal that names the first backup", err)
		}
		s, err := Open(t.Context(), pathOf(marked), OpenOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		if !s.End.WasRestoring("kv") {
			t.Errorf("got the types %v, want %s", s.End.Restoring, snapshot.AllTypes)
		}
	})
}
