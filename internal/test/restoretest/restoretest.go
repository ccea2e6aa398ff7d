// Package restoretest lets tests restore keys that they have as pages, without a file.
package restoretest

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
)

// queued stands in for a member's limit of queued calls.
const queued = 1 << 10

// On returns the cluster of a node, for restore.Run.
func On(node calls.Holder) restore.Member { return restore.OnMember(member.Of(node), queued) }

// Key gives one key the pages, as a restore that continues does. It takes no pause, and holds no work.
func Key(ctx context.Context, node calls.Holder, typ, key string, pages map[string][]byte, overwrite bool) (kinds.Restored, error) {
	b := restore.Batch{Keys: []snapshot.Key{{Type: typ, Key: key, Pages: pages}}, Options: kinds.RestoreOptions{Overwrite: overwrite}}
	switch n, err := On(node).WritePrepared(ctx, b, member.Of(node), calls.Call{}); {
	case err != nil:
		return 0, err
	case n.Written > 0:
		return kinds.Written, nil
	case n.Same > 0:
		return kinds.Same, nil
	case len(n.Kept) > 0:
		return kinds.Kept, nil
	}
	return kinds.Skipped, nil
}

// Run calls restore.Run with keys that were saved from the cluster of node.
func Run(ctx context.Context, node calls.Holder, keys []snapshot.Key, o restore.Options) (restore.Result, error) {
	in, err := Chain(node, keys)
	if err != nil {
		return restore.Result{}, err
	}
	return restore.Run(ctx, On(node), in, o)
}

// Chain returns a whole snapshot of the cluster of node that contains the keys.
func Chain(node calls.Holder, keys []snapshot.Key) (*snapshot.Chain, error) {
	content, err := encode(node, keys)
	if err != nil {
		return nil, err
	}
	return snapshot.OpenFile(file{bytes.NewReader(content)}, "test")
}

// WriteFile is like Chain, but writes the snapshot to a path, and creates its directory.
func WriteFile(node calls.Holder, keys []snapshot.Key, path string) error {
	content, err := encode(node, keys)
	if err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600))
}

func encode(node calls.Holder, keys []snapshot.Key) ([]byte, error) {
	p := member.Of(node).Placement()
	if p.ClusterID == "" { // the member has just started, and its snapshot would pass for that of another cluster
		return nil, member.ErrNoCluster
	}
	saver, err := snapshot.NewSaver(*p, snapshot.SaveOptions{ID: "test"})
	if err != nil {
		return nil, err
	}
	var page snapshot.Page
	page.Keys = slices.SortedFunc(slices.Values(keys), snapshot.Compare)
	var b bytes.Buffer
	w := snapshot.NewWriter(&b, saver.Head, nil)
	err = errors.Join(w.Write(&page), w.Close())
	return b.Bytes(), err
}

type file struct{ *bytes.Reader }

func (file) Close() error { return nil }
