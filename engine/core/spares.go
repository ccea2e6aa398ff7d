package core

// scratch is memory that one step leaves to later ones. Several Cores may have the same scratch.
type scratch struct {
	sends    spares[Send] // see Core.Reuse
	works    spares[work] // see owner.rest
	executes spares[Execute]
	most     int    // largest length of each list above
	bodies   Bodies // needs no limit, because it takes more only when it is empty
	puts     []Page // see owner.putPage
}

const (
	// sparesMost is how many Sends, works and Executes a member keeps. That saves allocations while
	// many keys are written.
	sparesMost = 1024
	// sparePuts is the most room for puts that is kept. A message may change thousands of pages.
	sparePuts = 64
)

// ShareScratch lets Cores use the same spare memory, so that more of it stays in the processor's
// cache. Afterwards only one of them may be used at a time. Calling ShareScratch is optional.
func ShareScratch(cores []*Core) {
	common := &scratch{}
	for _, c := range cores {
		common.most += c.scratch.most
		c.scratch = common
	}
}

// spares keeps things that are not used any more, to use their memory again. The last one comes
// back first, because the processor's cache is most likely to have it. The zero value is empty.
type spares[T any] []*T

// take returns a spare thing, or a new one.
func (s *spares[T]) take() *T {
	n := len(*s) - 1
	if n < 0 {
		return new(T)
	}
	x := (*s)[n]
	(*s)[n], *s = nil, (*s)[:n]
	return x
}

// keep adds a thing, unless the list has reached a limit.
func (s *spares[T]) keep(x *T, limit int) {
	if len(*s) < limit {
		*s = append(*s, x)
	}
}
