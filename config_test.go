package chainmail_test

import (
	"net"
	"strings"
	"testing"

	"chainmail"
)

func TestAdvertiseTakesIPv6WithOrWithoutBrackets(t *testing.T) {
	for _, advertise := range []string{"::1", "[::1]", "[::1]:1"} {
		cfg := chainmail.Config{BindAddr: "127.0.0.1:0", Advertise: advertise, Store: chainmail.StoreMemory}
		n, err := chainmail.Start(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		if host, _, err := net.SplitHostPort(n.Addr()); err != nil || host != "::1" {
			t.Errorf("advertise = %q: got the address %s, want the host ::1", advertise, n.Addr())
		}
		n.Close()
	}
}

func TestCheckAcceptsTheZeroValuesThatHaveDefaults(t *testing.T) {
	if err := (&chainmail.Config{DataDir: "data"}).Check(); err != nil {
		t.Errorf("got %v, want no error", err)
	}
}

func TestStartKeepsNothingOnlyIfAskedTo(t *testing.T) {
	for name, x := range map[string]struct {
		cfg       chainmail.Config
		isRefused bool
	}{
		"default":  {chainmail.Config{}, true},
		"founder":  {chainmail.Config{BootstrapExpect: 1}, true},
		"pebble":   {chainmail.Config{Store: chainmail.StorePebble}, true},
		"memory":   {chainmail.Config{Store: chainmail.StoreMemory}, false},
		"dev":      {chainmail.Config{Dev: true}, false},
		"data dir": {chainmail.Config{DataDir: t.TempDir()}, false},
	} {
		x.cfg.BindAddr = "127.0.0.1:0"
		n, err := chainmail.Start(t.Context(), x.cfg)
		if err == nil {
			n.Close()
		}
		if (err != nil) != x.isRefused || x.isRefused && !strings.Contains(err.Error(), "Config.DataDir") {
			t.Errorf("%s: got %v, want a refusal that names DataDir: %t", name, err, x.isRefused)
		}
	}
}
