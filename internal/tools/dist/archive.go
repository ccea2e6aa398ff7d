package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"maps"
	"os"
	"path"
	"slices"
	"time"
)

// archive returns a compressed tar file with one directory, top. files maps the paths below top to
// the files to read. Only their content matters: the order, owners, modes and times are fixed.
func archive(top string, files map[string]string, modified time.Time) ([]byte, error) {
	var out bytes.Buffer
	compressor := gzip.NewWriter(&out)
	w := tar.NewWriter(compressor)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		data, err := os.ReadFile(files[name])
		if err != nil {
			return nil, err
		}
		header := tar.Header{Name: path.Join(top, name), Size: int64(len(data)), Mode: 0o644, ModTime: modified}
		if path.Dir(name) == "bin" {
			header.Mode = 0o755
		}
		if err := w.WriteHeader(&header); err != nil {
			return nil, err
		}
		if _, err := w.Write(data); err != nil {
			return nil, err
		}
	}
	if err := errors.Join(w.Close(), compressor.Close()); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}
