package coordinator

import (
	"testing"

	"chainmail/internal/test/formats"
)

func TestFieldsOfRequestsAreListed(t *testing.T) {
	h := requestHandler{
		local:           new(local),
		discovery:       new(discovery),
		proposer:        new(proposer),
		divergenceCheck: new(divergenceCheck),
		fetcher:         new(fetcher),
		leader:          new(leader),
	}
	h.addHandlers()
	formats.Check(t, h.mux.Types())
}
