package server

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"os"
)

// readTLS reads the files that the TLS flags name. It returns nil if there are none.
func (c *cli) readTLS() (*tls.Config, error) {
	switch {
	case c.cert != "" && c.keyFile == "":
		return nil, usage("--cert-file needs --key-file, too (or CLUSTER_KEY_FILE)")
	case c.keyFile != "" && c.cert == "":
		return nil, usage("--key-file needs --cert-file, too (or CLUSTER_CERT_FILE)")
	case c.cert != "" && c.ca == "":
		return nil, usage("--cert-file needs --ca-file, too (or CLUSTER_CA_FILE)")
	case c.ca == "":
		return nil, nil
	}
	pem, err := os.ReadFile(c.ca)
	if err != nil {
		return nil, usage("--ca-file: %v", err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS13}
	if !config.RootCAs.AppendCertsFromPEM(pem) {
		return nil, usage("--ca-file %s contains no certificate", c.ca)
	}
	if c.cert != "" {
		pair, err := tls.LoadX509KeyPair(c.cert, c.keyFile)
		if err != nil {
			return nil, usage("--cert-file: %v", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// rereadTLS makes t read the TLS files again for each connection, so that a watch outlasts the
// replacement of its certificate or of the CA. It dials with the DialContext that t has by then.
func (c *cli) rereadTLS(t *http.Transport) {
	t.DialTLSContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := t.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		config := t.TLSClientConfig.Clone()
		config.ServerName, _, _ = net.SplitHostPort(addr) // net/http has joined them
		// A file may be half written, or a pipe. The first content still serves then.
		if current, err := c.readTLS(); err == nil {
			config.RootCAs = current.RootCAs
			config.Certificates = current.Certificates
		}
		return tls.Client(conn, config), nil // net/http does the handshake
	}
}
