package restore

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/snapshot"
)

// UncoordinatedRisk is what may follow the restore of a snapshot that was saved without a leader.
const UncoordinatedRisk = "durable messages may be lost or run again, and so may calls with an idempotency key"

// Summary describes a snapshot: its header, and the number of keys and bytes of each type.
type Summary struct {
	snapshot.Head
	Types []TypeSummary `json:"types"` // sorted
	// Restoring is snapshot.End.Restoring, unless only another type is restored.
	Restoring []string `json:"restoring,omitempty"`

	needsRecords bool // some key has moved outcomes to keys of protocol.OutcomeType, and they have not expired
	hasImports   bool // some key is under dedup.ImportedPrefix
	hasWork      bool // some key has a message, a reminder or background work
	hasPass      [passes]bool
}

// TypeSummary is the part of a Summary for one type.
type TypeSummary struct {
	Type  string `json:"type"`
	Keys  int    `json:"keys"`
	Bytes int    `json:"bytes"` // size of the keys' pages

	pinned int // keys whose names end with a member of the saved cluster
}

// Add counts a key.
func (s *Summary) Add(k snapshot.Key) {
	byType := func(t TypeSummary, typ string) int { return strings.Compare(t.Type, typ) }
	i, found := slices.BinarySearchFunc(s.Types, k.Type, byType)
	if !found {
		s.Types = slices.Insert(s.Types, i, TypeSummary{Type: k.Type})
	}
	s.Types[i].Bytes += snapshot.Size(k)
	s.hasPass[passOf(k)] = true
	s.hasWork = s.hasWork || hasWork(k)
	if k.Pages[protocol.ErasedPage] != nil && !protocol.PagesFrom(k.Pages).HasState() && !hasWork(k) {
		return // the key is erased, and has only its mark
	}
	s.Types[i].Keys++
	if to := protocol.PinnedTo(keyOf(k)); to != k.Key && slices.Contains(s.Members, to) {
		s.Types[i].pinned++
	}
	if moved := dedup.Outcome(k.Pages[dedup.MovedPage]); moved != nil && moved.ExpiresAt() > due.WallOf(time.Now()) {
		s.needsRecords = true
	}
	s.hasImports = s.hasImports || dedup.IsImported(k.Type, k.Key)
}

func hasWork(k snapshot.Key) bool {
	for page := range k.Pages {
		if strings.HasPrefix(page, protocol.MessagePrefix) || strings.HasPrefix(page, due.ReminderPrefix) || page == protocol.ActivePage {
			return true
		}
	}
	return false
}

// Flaw returns a *FlawError, or nil.
func (s *Summary) Flaw() error {
	switch {
	case s.Uncoordinated:
		return &FlawError{"was saved without a leader, so " + UncoordinatedRisk}
	case len(s.Restoring) > 0:
		return &FlawError{"was saved during a restore, and may contain only part of it"}
	case s.needsRecords && !slices.Contains(s.SavedTypes, protocol.OutcomeType): // Chainmail 0.1.0, with --type
		return &FlawError{"lacks some outcomes of idempotency keys, so their calls may run again"}
	}
	return nil
}

// clusters returns the IDs of the clusters in which the saved keys may have been.
func (s *Summary) clusters() []string { return append(slices.Clip(s.Origins), s.Cluster) }

// Verify reads and checks a whole snapshot. Its error is a *ReadError. progress is called for each key.
func Verify(in *snapshot.Chain, progress func(keys int)) (*Summary, error) {
	// Without a cluster, runs and cron jobs stay as they are. That changes no count of keys.
	keys := 0
	return verify(in, func(_, _ string) bool { return false }, func(snapshot.Key) bool { return true }, func(snapshot.Key) error {
		keys++
		progress(keys)
		return nil
	})
}

// verify is like Verify, but converts the keys for a cluster, and counts only those that are wanted. It passes
// each key to visit, and returns its error.
func verify(in *snapshot.Chain, hasMethod snapshot.HasMethod, want func(snapshot.Key) bool, visit func(snapshot.Key) error,
) (*Summary, error) {
	s := &Summary{Head: in.Head, Types: []TypeSummary{}, Restoring: in.End.Restoring}
	for k, err := range in.Converted(hasMethod) {
		if err == nil {
			err = checkKey(k)
		}
		if err != nil {
			return nil, &ReadError{err}
		}
		if err := visit(k); err != nil {
			return nil, err
		}
		if want(k) {
			s.Add(k)
		}
	}
	return s, nil
}

// checkKey returns an error if no cluster can have saved a key.
func checkKey(k snapshot.Key) error {
	if name := keyOf(k).Actor().Name; name == "" || len(name) > protocol.DefaultName || len(k.Type) > calls.MaxMethodBytes {
		return fmt.Errorf("%w: the key %.64q of the type %.64q has a name of %d bytes, and a type of %d",
			snapshot.ErrDamaged, k.Key, k.Type, len(name), len(k.Type))
	}
	size := 0
	for name, data := range k.Pages {
		size += protocol.PageSize(name, data)
		if !kinds.MayBeSaved(name) || size > protocol.MaxKeyBytes {
			return fmt.Errorf("%w: the key %.64q of the type %.64q has the page %.64q, or too many bytes", snapshot.ErrDamaged, k.Key, k.Type, name)
		}
	}
	return nil
}
