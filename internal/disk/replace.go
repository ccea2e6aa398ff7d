package disk

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// NameError means that no file can be written under a name.
type NameError struct{ Err error }

func (e *NameError) Error() string { return e.Err.Error() }
func (e *NameError) Unwrap() error { return e.Err }

// Replace replaces path atomically: write fills a temporary file, which is then synced and renamed. An
// interruption therefore leaves no partial file under the final name. Only regular files are replaced;
// otherwise root could overwrite a device such as /dev/null.
func Replace(path string, write func(f *os.File) error) error {
	if path == "" {
		return &NameError{errors.New("the name of the file is empty")}
	}
	if s, err := os.Stat(path); err == nil && !s.Mode().IsRegular() {
		return &NameError{fmt.Errorf("%s exists and is not a regular file; name another one", path)}
	}
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".part-")
	if err != nil {
		return &NameError{fmt.Errorf("create a file in %s: %w", filepath.Dir(path), errors.Unwrap(err))} // without the temporary name
	}
	defer os.Remove(f.Name()) // fails harmlessly after a successful rename
	defer f.Close()
	if err := write(f); err != nil {
		return err
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	return Rename(f.Name(), path)
}
