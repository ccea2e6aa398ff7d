package api

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"testing"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/actors/calls"
	"chainmail/internal/msgpack"
	"chainmail/internal/test/testenv"
)

// All members have the same key for their sums, and nobody else learns it. The status commands and
// the debug bundle have only what the HTTP API answers.
func TestOnlyMembersLearnSumKey(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var logs testenv.Buffer
		c := chainmailtest.New(t, chainmailtest.Options{Members: 2, Config: func(_ int, cfg *chainmail.Config) {
			cfg.Logger = slog.New(slog.NewJSONHandler(&logs, &slog.HandlerOptions{Level: slog.Level(math.MinInt)}))
		}})
		p := coordinator.Of(c.Node(0)).Placement()
		key := [16]byte(p.View().SumKey)
		if key == [16]byte{} || coordinator.Of(c.Node(1)).Placement().SumKey != key {
			t.Fatal("got no key or different keys, want the same on all members")
		}

		// A recovery sends the placement to another member, and then makes a Raft snapshot of it.
		var sent membership.Placement
		if err := msgpack.Unmarshal(msgpack.Marshal(p), &sent); err != nil {
			t.Fatal(err)
		}
		recovered := membership.Recover(membership.FromView(sent, p.View()), membership.Recovery{})
		snapshot, _ := membership.Snapshot(&recovered)
		if restored, err := membership.Restore(snapshot); err != nil || restored.SumKey != key {
			t.Errorf("got another key after a recovery, or the error %v", err)
		}

		forClients, err := calls.NewView(p)
		if err != nil {
			t.Fatal(err)
		}
		outputs := map[string]string{
			"a client's placement": string(forClients.Body),
			"package fmt":          fmt.Sprintf("%+v %+v", p, p.View()),
		}
		s := featureServer{NewServer(c.Node(0), Options{}), t}
		defer s.Close()
		for q := range s.probes {
			if strings.HasPrefix(q.pattern, "GET ") {
				outputs[q.pattern] += s.send(q).Body.String()
			}
		}
		if got := outputs["GET /v1/placement"]; !strings.Contains(got, p.ClusterID) {
			t.Fatalf("got %q, want the placement", got)
		}
		outputs["the log"] = logs.String()

		compact := strings.NewReplacer(" ", "", "\n", "", "\t", "", ",", "").Replace
		encodings := []string{string(key[:]), fmt.Sprint(key), hex.EncodeToString(key[:]),
			base64.RawStdEncoding.EncodeToString(key[:])}
		for name, text := range outputs {
			for _, encoded := range encodings {
				if strings.Contains(compact(text), compact(encoded)) {
					t.Errorf("%s reveals the key as %q", name, encoded)
				}
			}
		}
	})
}
