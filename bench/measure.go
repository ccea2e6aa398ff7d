package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// result is a row with its numbers: medians of all rounds.
type result struct {
	Name   string  `json:"name"`
	Ours   float64 `json:"ours"`
	Unit   string  `json:"unit"`
	Beside string  `json:"beside"`
	Theirs float64 `json:"theirs"`
	Ratio  float64 `json:"ratio"` // above 1, ours is better
	Target float64 `json:"target"`
	Rounds int     `json:"rounds"`
}

// wanted returns the target as text, or "" if there is none.
func (r result) wanted() string {
	if r.Target == 0 {
		return ""
	}
	return number(r.Target)
}

// measure measures rows that share a part. Each round runs every part once.
func measure(ctx context.Context, rows []row, o options) ([]result, error) {
	if rows[0].slow != "" && !o.hasRounds {
		o.rounds = max(rows[0].slowRounds, 1)
	}
	var parts []string
	for _, r := range rows {
		for _, s := range []source{r.ours, r.theirs} {
			if s.part != "" && !slices.Contains(parts, s.part) {
				parts = append(parts, s.part)
			}
		}
	}
	for _, part := range parts {
		name, _, _ := strings.Cut(part, " ")
		name = strings.TrimSuffix(name, peerStoreSuffix)
		if !slices.Contains(peers, name) {
			continue
		}
		if err := buildPeer(name, o.dir); err != nil {
			return nil, err
		}
	}
	if rows[0].turn != nil {
		return quietly(o, func() ([]result, error) { return measureTurns(ctx, rows, parts, o) })
	}
	rounds := make([]map[string]values, o.rounds)
	for i := range rounds {
		var err error
		rounds[i], err = quietly(o, func() (map[string]values, error) { return measureParts(ctx, parts, o) })
		if err != nil {
			return nil, err
		}
	}
	var out []result
	for _, r := range rows {
		out = append(out, r.result(rounds))
	}
	return out, nil
}

// measureParts runs each part in a process of its own, one after the other.
func measureParts(ctx context.Context, parts []string, o options) (map[string]values, error) {
	out := map[string]values{}
	flags := strings.NewReplacer("KEYS/3", strconv.Itoa(o.keys/3), "KEYS*10", strconv.Itoa(o.keys*10),
		"KEYS", strconv.Itoa(o.keys), "CALLS", strconv.Itoa(o.calls))
	for _, part := range parts {
		if err := announceProfiles(o.profile, part); err != nil {
			return nil, err
		}
		v, err := measurePart(ctx, flags.Replace(part), o)
		if err != nil {
			return nil, fmt.Errorf("measure %q: %w", part, err)
		}
		out[part] = v
	}
	return out, nil
}

func measurePart(ctx context.Context, part string, o options) (v values, err error) {
	c, stop, err := startPart(ctx, part, o)
	if err != nil {
		return nil, err
	}
	err = c.Decode(&v)
	return v, cmp.Or(stop(), err)
}

// startPart starts the process of a part. stop waits for its end, and removes its directory.
func startPart(ctx context.Context, part string, o options) (c *child, stop func() error, err error) {
	part, isOther := strings.CutPrefix(part, otherPrefix)
	dir, start := o.dir, func(args ...string) (*child, error) { return startChild(args[0], args[1:]...) }
	if isOther {
		dir = filepath.Join(dir, "other") // parts share the stores that they find beside their directory
		start = func(args ...string) (*child, error) { return o.startOther(args...) }
	}
	args := strings.Fields(part)
	temporary := ""
	if i := slices.Index(args, "DIR"); i >= 0 {
		temporary, err = os.MkdirTemp(dir, args[0])
		if err != nil {
			return nil, nil, err
		}
		args[i] = temporary
	}
	c, err = start(args...)
	if err != nil {
		os.RemoveAll(temporary)
		return nil, nil, err
	}
	cancelKill := context.AfterFunc(ctx, func() { c.cmd.Process.Kill() })
	return c, func() error {
		defer os.RemoveAll(temporary)
		defer cancelKill()
		return c.stop()
	}, nil
}

// result returns the medians of the rounds, or the worst round if the row asks for it.
func (r row) result(rounds []map[string]values) result {
	var ours, theirs, ratios []float64
	for _, got := range rounds {
		a, b := got[r.ours.part][r.ours.value], r.wanted
		if r.theirs.part != "" {
			b = got[r.theirs.part][r.theirs.value]
		}
		ours = append(ours, a)
		theirs = append(theirs, b)
		if r.less {
			a, b = b, a
		}
		ratios = append(ratios, ratio(a, b))
	}
	if r.worst {
		i := slices.Index(ratios, slices.Min(ratios))
		return result{r.name, ours[i], r.unit, r.beside, theirs[i], ratios[i], r.target, len(rounds)}
	}
	return result{r.name, median(ours), r.unit, r.beside, median(theirs), median(ratios), r.target, len(rounds)}
}

// ratio returns a/b. It is finite even if b is a count of 0, because JSON has no infinity.
func ratio(a, b float64) float64 {
	const maxRatio = 9999
	if a == b {
		return 1
	}
	return min(a/b, maxRatio)
}

func median(xs []float64) float64 {
	slices.Sort(xs)
	return (xs[(len(xs)-1)/2] + xs[len(xs)/2]) / 2
}

// number formats a number with at least three digits.
func number(x float64) string {
	switch {
	case x >= 100:
		return strconv.FormatFloat(x, 'f', 0, 64)
	case x >= 10:
		return strconv.FormatFloat(x, 'f', 1, 64)
	}
	return strconv.FormatFloat(x, 'f', 2, 64)
}
