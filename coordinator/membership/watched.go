package membership

import (
	"slices"
	"strings"
)

// Watched describes a feed. It covers the keys of Type whose names start with Prefix. The owners
// of these keys send each change to the feed with this ID.
type Watched struct {
	ID     uint64 `json:"id,omitempty" since:"2"` // the revision that started the feed
	Type   string `json:"type,omitempty" since:"2"`
	Prefix string `json:"prefix,omitempty" since:"2"`
}

const (
	// MaxWatched is the maximum number of prefixes that can be watched at the same time. Every
	// message to a key is matched against all of them.
	MaxWatched = 64
	// MaxPrefix is the maximum length of a watched prefix, in bytes.
	MaxPrefix = 512
)

// FeedOf returns a feed that covers all keys of a type that start with prefix, or false if there
// is none. The feed may have a shorter prefix, and so cover other keys too.
func (p *Placement) FeedOf(typ, prefix string) (Watched, bool) {
	i := slices.IndexFunc(p.Watched, func(w Watched) bool { return w.Type == typ && strings.HasPrefix(prefix, w.Prefix) })
	if i < 0 {
		return Watched{}, false
	}
	return p.Watched[i], true
}

// FeedEnded reports whether the feed with the given ID has ended. It returns false if p is older
// than the feed.
func (p *Placement) FeedEnded(id uint64) bool {
	return p.Revision >= id && !slices.ContainsFunc(p.Watched, func(w Watched) bool { return w.ID == id })
}

func (p *draft) watch(c Watch) Result {
	if c.End != 0 {
		rest := slices.DeleteFunc(slices.Clone(p.Watched), func(w Watched) bool { return w.ID == c.End })
		if len(rest) == len(p.Watched) {
			return Result{Code: CodeUnchanged}
		}
		p.Watched = rest
		p.Version++ // otherwise some owners would still send changes to the feed, and others not
		return Result{}
	}
	if _, ok := p.FeedOf(c.Type, c.Prefix); ok {
		return Result{Code: CodeUnchanged}
	}
	switch {
	case c.Type == "" || strings.HasPrefix(c.Type, "@"):
		return invalid("keys of type %q cannot be watched", c.Type)
	case len(c.Prefix) > MaxPrefix:
		return invalid("the prefix to watch has %d bytes; at most %d are allowed", len(c.Prefix), MaxPrefix)
	case len(p.Watched) >= MaxWatched:
		return invalid("%d prefixes are watched, which is the limit; a prefix is free an hour after its last watcher; "+
			"then watch a shorter one first, which covers several", MaxWatched)
	}
	// Increment the version, so that owners that do not know of the feed yet can no longer write.
	p.Watched = append(slices.Clip(p.Watched), Watched{p.Revision + 1, c.Type, c.Prefix})
	p.Version++
	return Result{}
}
