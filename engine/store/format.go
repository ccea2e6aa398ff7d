package store

import (
	"encoding/json"
	"fmt"
)

// snapshotFormat is the format of commit 3b686522. No later version opens it, but all restore its snapshots.
const snapshotFormat = 7

// CheckFormat returns ErrFormat, with the remedy, if this version cannot open a store. get reads a
// record as Backend.Get does. A Backend calls it before it changes anything, so that the version which
// has written a store finds it as it was.
func CheckFormat(get func(key []byte) ([]byte, error)) error {
	value, err := get(identityKey)
	if err != nil {
		return err
	}
	var id Identity
	if json.Unmarshal(value, &id) != nil { // Open tells an empty store from a damaged one
		return nil
	}
	return checkFormat(id.Format)
}

func checkFormat(format int) error {
	switch {
	case format == snapshotFormat:
		return fmt.Errorf("it has format %d, whose data only a snapshot can bring to this version: %w; "+
			"nothing was changed, so start the members with the old binary, and run `cluster snapshot save FILE`; "+
			"then form a cluster of this binary with empty data directories and stores, "+
			"and run `cluster snapshot restore FILE --overwrite`", format, ErrFormat)
	case format < firstFormat || format > newestFormat():
		return fmt.Errorf("it has format %d, but the newest that this version can read is %d: %w; "+
			"use the version of this program that wrote it", format, newestFormat(), ErrFormat)
	}
	return nil
}
