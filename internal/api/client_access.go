package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"unicode"

	"chainmail/internal/textio"
)

// Access tells a Client where the API is, and who calls it. Each field is a flag of the command.
type Access struct {
	Addrs                     []string
	CAFile, CertFile, KeyFile string
	Token, TokenFile          string
	// Names replaces the names of the flags in errors. It may be nil.
	Names *strings.Replacer
}

// NewClient reads the files, and returns a client that sends its requests through t.
func (a Access) NewClient(t *http.Transport) (*Client, error) {
	config, err := a.readTLS()
	if err != nil {
		return nil, err
	}
	if config != nil {
		t.TLSClientConfig = config
		a.rereadTLS(t)
	}
	token, err := a.readToken()
	if err != nil {
		return nil, err
	}
	addrs := make([]string, len(a.Addrs))
	for i, addr := range a.Addrs {
		if a.CAFile != "" && !strings.Contains(addr, "://") {
			addr = "https://" + addr
		}
		addrs[i] = addr
	}
	c := NewClient(addrs, token, t)
	if info, err := os.Stat(a.TokenFile); err == nil && info.Mode().IsRegular() { // a pipe can be read only once
		c.token = func() string {
			if current, err := a.readToken(); err == nil {
				return current
			}
			return token // the file may be half written
		}
	}
	return c, nil
}

func (a Access) errorf(format string, args ...any) error {
	if a.Names != nil {
		return fmt.Errorf(a.Names.Replace(format), args...)
	}
	return fmt.Errorf(format, args...)
}

func (a Access) readToken() (string, error) {
	if a.TokenFile == "" {
		// $(cat FILE) keeps the byte order mark and the CR of a file from Windows.
		token := strings.TrimSpace(strings.TrimPrefix(a.Token, "\ufeff"))
		if strings.ContainsFunc(token, unicode.IsControl) {
			return "", a.errorf("the token contains a line break or another control character; check --token or CLUSTER_TOKEN")
		}
		return token, nil
	}
	content, err := textio.ReadFile(a.TokenFile)
	if err != nil {
		return "", a.errorf("--token-file: %w", err)
	}
	words := strings.Fields(content)
	if len(words) != 1 || strings.ContainsFunc(words[0], unicode.IsControl) {
		return "", a.errorf("--token-file %s must contain only a token, as `cluster token` writes it", a.TokenFile)
	}
	return words[0], nil
}

// readTLS reads the TLS files. It returns nil if there are none.
func (a Access) readTLS() (*tls.Config, error) {
	switch {
	case a.CertFile != "" && a.KeyFile == "":
		return nil, a.errorf("--cert-file needs --key-file, too (or CLUSTER_KEY_FILE)")
	case a.KeyFile != "" && a.CertFile == "":
		return nil, a.errorf("--key-file needs --cert-file, too (or CLUSTER_CERT_FILE)")
	case a.CertFile != "" && a.CAFile == "":
		return nil, a.errorf("--cert-file needs --ca-file, too (or CLUSTER_CA_FILE)")
	case a.CAFile == "":
		return nil, nil
	}
	pem, err := os.ReadFile(a.CAFile)
	if err != nil {
		return nil, a.errorf("--ca-file: %w", err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS13}
	if !config.RootCAs.AppendCertsFromPEM(pem) {
		return nil, a.errorf("--ca-file %s contains no certificate", a.CAFile)
	}
	if a.CertFile != "" {
		pair, err := tls.LoadX509KeyPair(a.CertFile, a.KeyFile)
		if err != nil {
			return nil, a.errorf("--cert-file: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// rereadTLS makes t read the TLS files again for each connection, so that a watch outlasts the
// replacement of its certificate or of the CA. It dials with the DialContext that t has by then.
func (a Access) rereadTLS(t *http.Transport) {
	t.DialTLSContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := t.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		config := t.TLSClientConfig.Clone()
		config.ServerName, _, _ = net.SplitHostPort(addr) // net/http has joined them
		// A file may be half written, or a pipe. The first content still serves then.
		if current, err := a.readTLS(); err == nil {
			config.RootCAs = current.RootCAs
			config.Certificates = current.Certificates
		}
		return tls.Client(conn, config), nil // net/http does the handshake
	}
}
