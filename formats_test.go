package chainmail

import (
	"testing"

	"chainmail/internal/test/formats"
)

// Package coordinator lists its own requests.
func TestFieldsOfRequestsAreListed(t *testing.T) {
	node, err := Start(t.Context(), Config{Dev: true})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	formats.Check(t, node.parts.self.Mux().Types())
}
