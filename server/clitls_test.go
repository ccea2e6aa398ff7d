package server

import (
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/internal/api"
)

// A command that runs for long, such as a watch, must reconnect with the files that it finds then.
func TestCommandOutlastsItsCA(t *testing.T) {
	t.Chdir(t.TempDir())
	command(t, "tls", "ca")
	command(t, "tls", "cert", "m")
	command(t, "tls", "cert", "me", "--role", "admin")
	startMember := func() (url string) {
		web := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		web.Config.ErrorLog = hclog.NewNullLogger().StandardLogger(nil)
		web.Listener = withTLS(t, web.Listener, chainmail.TLS{CAFile: "ca.pem", CertFile: "m.pem", KeyFile: "m-key.pem"})
		web.Start()
		t.Cleanup(web.Close)
		return "https://" + web.Listener.Addr().String()
	}
	old := startMember()
	c := newCLI("cluster", Program{}, nil, io.Discard, io.Discard)
	c.addrs = []string{old}
	c.ca, c.cert, c.keyFile = "ca.pem", "me.pem", "me-key.pem"
	cl, err := c.client()
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	connect := func(url string) error {
		cl.Close()
		cl.SetEndpoints([]string{url})
		body, err := cl.Stream(t.Context(), api.Livez.Path())
		if err != nil {
			return err
		}
		return body.Close()
	}

	command(t, "tls", "ca", "--dir", "new")
	command(t, "tls", "renew", "--ca-dir", "new", "m.pem", "me.pem")
	if err := os.Rename(filepath.Join("new", "ca.pem"), "ca.pem"); err != nil {
		t.Fatal(err)
	}
	if err := connect(startMember()); err != nil {
		t.Errorf("a member of the new CA: %v", err)
	}
	if err := connect(old); !errors.As(err, new(*tls.CertificateVerificationError)) {
		t.Errorf("a member of the dropped CA: got %v, want a certificate that is not accepted", err)
	}

	if err := os.Truncate("ca.pem", 0); err != nil {
		t.Fatal(err)
	}
	if err := connect(old); err != nil {
		t.Errorf("with an empty file, the first content is not used: %v", err)
	}
}
