package membership

import (
	"slices"
	"strings"
)

// Watched names keys that somebody watches together: those of a type that begin with a prefix. Their
// owners announce each change to the feed with this id.
type Watched struct {
	ID     uint64 `json:"id,omitempty" since:"2"` // the revision that began it
	Type   string `json:"type,omitempty" since:"2"`
	Prefix string `json:"prefix,omitempty" since:"2"`
}

const (
	// MaxWatched is how many prefixes can be watched at the same time. Each message to a key looks at
	// all of them.
	MaxWatched = 64
	// MaxPrefix is the largest length of a watched prefix, in bytes.
	MaxPrefix = 512
)

// FeedOf returns what announces the changes of all keys of a type that begin with a prefix. It may
// have more keys. It returns false if there is none.
func (p *Placement) FeedOf(typ, prefix string) (Watched, bool) {
	i := slices.IndexFunc(p.Watched, func(w Watched) bool { return w.Type == typ && strings.HasPrefix(prefix, w.Prefix) })
	if i < 0 {
		return Watched{}, false
	}
	return p.Watched[i], true
}

// FeedEnded reports whether a feed has ended. A placement from before its beginning reports false.
func (p *Placement) FeedEnded(id uint64) bool {
	return p.Revision >= id && !slices.ContainsFunc(p.Watched, func(w Watched) bool { return w.ID == id })
}

func (p *Placement) watch(c Watch) Result {
	if c.End != 0 {
		rest := slices.DeleteFunc(slices.Clone(p.Watched), func(w Watched) bool { return w.ID == c.End })
		if len(rest) == len(p.Watched) {
			return Result{Code: CodeUnchanged}
		}
		p.Watched = rest
		p.bump() // or some owners would announce changes, and others not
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
		return invalid("%d prefixes are watched, which is the limit; a prefix is free an hour after its last watcher; then watch a shorter one first, which covers several", MaxWatched)
	}
	// Owners that do not know of it must not write any more.
	p.Watched = append(slices.Clip(p.Watched), Watched{p.Revision + 1, c.Type, c.Prefix})
	p.bump()
	return Result{}
}
