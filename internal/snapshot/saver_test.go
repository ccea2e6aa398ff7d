package snapshot

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
)

// emptyCluster is a Source without keys.
type emptyCluster membership.Placement

func (c emptyCluster) CurrentPlacement(context.Context) (membership.Placement, error) {
	return membership.Placement(c), nil
}

func (emptyCluster) ReadChanges(context.Context, Query) (Page, error) { return Page{}, nil }

func TestTrailerTellsOfRestores(t *testing.T) {
	const began = 10
	replicas := map[string]int{"a": 1, "b": 1}
	var many []string
	for i := range 500 {
		many = append(many, fmt.Sprint("one-of-many-", i))
		replicas[many[i]] = 1
	}
	restoring := func(types ...string) membership.Delivery {
		return membership.Delivery{Restores: []membership.RunningRestore{{ID: "r", Types: types}}}
	}
	all := []string{AllTypes}
	for name, x := range map[string]struct {
		atEnd      membership.Delivery
		only, want []string
		isOld      bool
	}{
		"one type":             {atEnd: restoring("a"), want: []string{"a"}},
		"a type that is left":  {atEnd: restoring("a"), only: []string{"b"}},
		"all types":            {atEnd: restoring(), want: all},
		"too many for trailer": {atEnd: restoring(many...), want: all},
		"ended before":         {atEnd: membership.Delivery{Resumed: began - 1, Restored: began - 1}},
		"ended meanwhile":      {atEnd: membership.Delivery{Resumed: began + 1, Restored: began + 1}, want: all},
		"operator has resumed": {atEnd: membership.Delivery{Resumed: began + 1, Restored: began - 1}},
		"old pause has ended":  {atEnd: membership.Delivery{Resumed: began + 1}, isOld: true, want: all},
		"operator's pause":     {atEnd: membership.Delivery{Paused: true}},
		"old restore's pause":  {atEnd: membership.Delivery{Paused: true}, isOld: true, want: all},
	} {
		p := membership.Placement{ClusterVersion: upgrade.Supported().Newest, Replicas: replicas}
		if x.isOld {
			p.ClusterVersion = upgrade.RestorePauses - 1
		}
		s, err := NewSaver(p, SaveOptions{Only: x.only})
		if err != nil {
			t.Fatal(err)
		}
		p.Delivery = x.atEnd
		var b bytes.Buffer
		if _, err := s.Save(t.Context(), emptyCluster(p), began, &b); err != nil {
			t.Fatal(err)
		}
		info, err := Check(&b, int64(b.Len()))
		if err != nil || !slices.Equal(info.End.Restoring, x.want) {
			t.Errorf("%s: got %v, %v; want %v", name, info.End.Restoring, err, x.want)
		}
		if want := x.only != nil; info.IsSelection != want {
			t.Errorf("%s: got a selection: %v, want %v", name, info.IsSelection, want)
		}
		if got, want := info.End.WasRestoring("b"), slices.Equal(x.want, all); got != want {
			t.Errorf("%s: got %v for the type b, want %v", name, got, want)
		}
	}
}
