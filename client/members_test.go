package client

import (
	"context"
	"errors"
	"slices"
	"testing"
)

// Dial asks every address behind a name, because they may belong to different clusters.
func TestResolveSeeds(t *testing.T) {
	m := &members{seeds: []string{"all:1", "one:2", "unknown:3"}}
	m.lookupHost = func(_ context.Context, host string) ([]string, error) {
		if ips, ok := map[string][]string{"all": {"10.0.0.1", "fd00::2"}, "one": {"10.0.0.3"}}[host]; ok {
			return ips, nil
		}
		return nil, errors.New("no such host")
	}
	if got, want := m.resolveSeeds(t.Context()), []string{"10.0.0.1:1", "[fd00::2]:1", "one:2", "unknown:3"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
