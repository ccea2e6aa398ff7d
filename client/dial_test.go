package client_test

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/internal/test/testenv"
)

// TestDialPastSilentMembers connects a client whose first addresses do not answer, as if their
// machines had no power. They must not use up the time for the address that answers.
func TestDialPastSilentMembers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1})
		var cfg client.Config
		c.Client(func(made *client.Config) { cfg = *made })
		dial := cfg.Dial
		cfg.Members = append([]string{"silent:1", "silent:2", "silent:3", "silent:4"}, cfg.Members...)
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if strings.HasPrefix(addr, "silent") {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return dial(ctx, addr)
		}
		began := time.Now()
		x, err := client.Dial(context.Background(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer x.Close()
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("Dial took %s", took)
		}
	})
}
