package transport

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/logging"
)

// authority signs certificates of a test.
type authority struct {
	tb   testing.TB
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

var both = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}

func newAuthority(tb testing.TB) *authority {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		tb.Fatal(err)
	}
	c := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test CA"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	der, err := x509.CreateCertificate(rand.Reader, c, c, key.Public(), key)
	if err != nil {
		tb.Fatal(err)
	}
	c, _ = x509.ParseCertificate(der)
	return &authority{tb, c, key}
}

func (a *authority) roots() *x509.CertPool {
	p := x509.NewCertPool()
	p.AddCert(a.cert)
	return p
}

func (a *authority) issue(uri string, set ...func(*x509.Certificate)) *tls.Certificate {
	a.tb.Helper()
	c := &x509.Certificate{SerialNumber: big.NewInt(time.Now().UnixNano()),
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: both}
	if uri != "" {
		u, err := url.Parse(uri)
		if err != nil {
			a.tb.Fatal(err)
		}
		c.URIs = []*url.URL{u}
	}
	for _, f := range set {
		f(c)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		a.tb.Fatal(err)
	}
	der, err := x509.CreateCertificate(rand.Reader, c, a.cert, key.Public(), a.key)
	if err != nil {
		a.tb.Fatal(err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// virtual makes a certificate valid both in the time of synctest, which begins in 2000, and in real
// time.
func virtual(c *x509.Certificate) {
	c.NotBefore, c.NotAfter = time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC), time.Date(2099, 1, 1, 0, 0, 0, 0, time.UTC)
}

func (a *authority) config(cert *tls.Certificate) *TLS {
	return &TLS{Cluster: "prod", Roots: a.roots, Certificate: func() *tls.Certificate { return cert }}
}

// warnings has the warnings that a member has logged.
type warnings struct {
	mu   sync.Mutex
	text strings.Builder
}

func (w *warnings) take(_ *member, c *Config) {
	c.Logger = logging.Sampled(hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: w}))
}

func (w *warnings) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.Write(b)
}

func (w *warnings) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.String()
}

func secured(c *TLS) func(*member, *Config) { return func(_ *member, cfg *Config) { cfg.TLS = c } }

func TestTLSCarriesEverything(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	a := n.start("a", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/a"))))
	b := n.start("b", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/b"))))
	for _, d := range []struct{ from, to *member }{{a, b}, {b, a}} {
		for l := Messages; l < lanes; l++ {
			if err := d.from.Send(d.to.id, l, 1, []byte("x")); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := d.from.RequestMember(ctx5(t), d.to.id, 1, []byte("ask")); err != nil || string(got) != "ask" {
			t.Errorf("request: %q, %v", got, err)
		}
		eventually(t, "the frames arrive", func() bool { return len(d.to.receivedFrame()) == int(lanes) })
		if got := echoRaft(t, d.from, d.to, "raft"); got != "raft" {
			t.Errorf("raft stream carried %q", got)
		}
	}
}

// Every case is tested with the wrong certificate at the dialer and at the listener. Neither may
// accept the other.
func TestTLSRefuses(t *testing.T) {
	ca, other := newAuthority(t), newAuthority(t)
	good := "chainmail://prod/member/"
	expired := func(c *x509.Certificate) {
		c.NotBefore, c.NotAfter = c.NotBefore.Add(-time.Hour), time.Now().Add(-time.Minute)
	}
	early := func(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Minute) }
	noUse := func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageCodeSigning} }
	for _, c := range []struct {
		name, says string // says is part of the warning at the side that refuses
		cert       func(id string) *tls.Certificate
		want       error
	}{
		{"another CA", "unknown authority", func(id string) *tls.Certificate { return other.issue(good + id) }, ErrCertificate},
		{"no certificate", "didn't provide a certificate", func(string) *tls.Certificate { return &tls.Certificate{} }, ErrCertificate},
		{"expired", "it has expired", func(id string) *tls.Certificate { return ca.issue(good+id, expired) }, ErrCertificate},
		{"not valid yet", "is not valid yet", func(id string) *tls.Certificate { return ca.issue(good+id, early) }, ErrCertificate},
		{"for another use", "incompatible key usage", func(id string) *tls.Certificate { return ca.issue(good+id, noUse) }, ErrCertificate},
		{"client", `its role is "client"`,
			func(id string) *tls.Certificate { return ca.issue("chainmail://prod/client/" + id) }, ErrWrongMember},
		{"admin", `its role is "admin"`,
			func(id string) *tls.Certificate { return ca.issue("chainmail://prod/admin/" + id) }, ErrWrongMember},
		{"unknown role", `its role is "root"`,
			func(id string) *tls.Certificate { return ca.issue("chainmail://prod/root/" + id) }, ErrWrongMember},
		{"another member", `belongs to member "z"`, func(string) *tls.Certificate { return ca.issue(good + "z") }, ErrWrongMember},
		{"another cluster", `and this is cluster "prod"`,
			func(id string) *tls.Certificate { return ca.issue("chainmail://test/member/" + id) }, ErrWrongMember},
		{"another scheme", "https://prod",
			func(id string) *tls.Certificate { return ca.issue("https://prod/member/" + id) }, ErrWrongMember},
		{"a user", "x@prod", func(id string) *tls.Certificate { return ca.issue("chainmail://x@prod/member/" + id) }, ErrWrongMember},
		{"a query", "?x", func(id string) *tls.Certificate { return ca.issue(good + id + "?x") }, ErrWrongMember},
		{"no name", "cluster tls cert", func(string) *tls.Certificate { return ca.issue("") }, ErrWrongMember},
	} {
		t.Run(c.name, func(t *testing.T) {
			n := loopback(t)
			var oddLog, log warnings
			odd := n.start("odd", &recorder{}, secured(ca.config(c.cert("odd"))), oddLog.take)
			b := n.start("b", &recorder{}, secured(ca.config(ca.issue(good+"b"))), log.take)
			odd.RaftLayer().Close() // nobody waits for what the dialer refuses
			for class := ClassRaft; class <= ClassBulk; class++ {
				for _, d := range []struct{ from, to *member }{{odd, b}, {b, odd}} {
					_, raw, _, err := d.from.dial(ctx5(t), d.to.addr, class, d.to.id)
					if err == nil {
						d.from.conns.remove(raw)
					}
					if !errors.Is(err, c.want) {
						t.Errorf("%s dials %s, %s: %v", d.from.id, d.to.id, class, err)
					}
					if d.from.Refused() == nil {
						t.Errorf("%s does not say that it was refused", d.from.id)
					}
				}
			}
			eventually(t, "the one that refuses says why, and the other one that it was refused", func() bool {
				return strings.Contains(strings.ReplaceAll(log.String(), `\"`, `"`), c.says) &&
					strings.Contains(oddLog.String(), "connection to a member failed")
			})
			eventually(t, "nothing stays open", func() bool { return odd.Stats().Open+b.Stats().Open == 0 })
		})
	}
}

// Both sides report it when only one of them uses TLS.
func TestPlainMeetsTLS(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	var plainLog, log warnings
	plain := n.start("plain", &recorder{}, plainLog.take)
	b := n.start("b", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/b"))), log.take)
	for _, d := range []struct{ from, to *member }{{plain, b}, {b, plain}} {
		if _, _, err := d.from.Request(ctx5(t), d.to.addr, 1, nil); err == nil {
			t.Errorf("%s reaches %s", d.from.id, d.to.id)
		}
		if err := d.from.Refused(); err == nil || !strings.Contains(err.Error(), "the dialer") {
			t.Errorf("%s says %v", d.from.id, err)
		}
	}
	eventually(t, "each warns of both connections", func() bool {
		return strings.Count(log.String(), " TLS and the ") == 2 && strings.Count(plainLog.String(), " TLS and the ") == 2
	})
}

func TestTLSAnyRole(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	free := ca.config(ca.issue(""))
	free.AnyRole = true
	a, b := n.start("a", &recorder{}, secured(free)), n.start("b", &recorder{}, secured(free))
	if _, err := a.RequestMember(ctx5(t), "b", 1, nil); err != nil {
		t.Error(err)
	}
	strange := ca.config(newAuthority(t).issue("chainmail://prod/member/c"))
	strange.AnyRole = true
	c := n.start("c", &recorder{}, secured(strange))
	if _, _, err := c.Request(ctx5(t), b.addr, 1, nil); err == nil {
		t.Error("another CA was let in")
	}
}

// The certificate is read for each handshake, so a renewed one is used without a restart.
func TestTLSRenewal(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	var cert atomic.Pointer[tls.Certificate]
	cert.Store(ca.issue("chainmail://prod/member/a", func(c *x509.Certificate) {
		c.NotAfter = time.Now().Add(-time.Minute)
		c.NotBefore = c.NotAfter.Add(-time.Hour)
	}))
	conf := ca.config(nil)
	conf.Certificate = cert.Load
	a := n.start("a", &recorder{}, secured(conf))
	n.start("b", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/b"))))
	if _, err := a.RequestMember(ctx5(t), "b", 1, nil); err == nil {
		t.Fatal("an expired certificate was let in")
	}
	cert.Store(ca.issue("chainmail://prod/member/a"))
	if _, err := a.RequestMember(ctx5(t), "b", 1, nil); err != nil {
		t.Error(err)
	}
}

// Connections are renewed while frames and requests continue. Everything must arrive, in order.
func TestTLSRenewsConnections(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	often := func(_ *member, c *Config) { c.Renew = 20 * time.Millisecond }
	a := n.start("a", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/a"))), often)
	b := n.start("b", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/b"))), often)
	sent := 0
	eventually(t, "connections were made again", func() bool {
		for range 100 {
			if err := a.Send("b", Messages, 1, []byte(fmt.Sprint(sent))); err != nil {
				t.Fatal(err)
			}
			sent++
		}
		if _, err := a.RequestMember(ctx5(t), "b", 1, nil); err != nil {
			t.Fatal(err)
		}
		return a.Stats().Renewed >= 5
	})
	eventually(t, "all frames arrive", func() bool { return len(b.receivedFrame()) == sent })
	for i, h := range b.receivedFrame() {
		if h.text != fmt.Sprint(i) {
			t.Fatalf("frame %d is %s", i, h.text)
		}
	}
	if a.down() > 0 {
		t.Error("the sender was told that frames may be lost")
	}
}

// noTickets fails a test if a listener lets its dialers resume a connection, because they would not
// show their certificate again.
type noTickets struct{ t *testing.T }

func (noTickets) Get(string) (*tls.ClientSessionState, bool) { return nil, false }
func (n noTickets) Put(_ string, s *tls.ClientSessionState) {
	if s != nil {
		n.t.Error("the listener has sent a ticket")
	}
}

// Other programs that may connect to the port of a member with TLS.
func TestTLSRefusesOtherClients(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	b := n.start("b", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/b"))))
	mine := ca.issue("chainmail://prod/member/a")
	base := func() *tls.Config {
		return &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{*mine},
			NextProtos: []string{alpn}, ClientSessionCache: noTickets{t}}
	}
	for name, change := range map[string]func(*tls.Config){
		"TLS 1.2":            func(c *tls.Config) { c.MaxVersion = tls.VersionTLS12 },
		"another protocol":   func(c *tls.Config) { c.NextProtos = []string{"h2"} },
		"no protocol":        func(c *tls.Config) { c.NextProtos = nil },
		"no certificate":     func(c *tls.Config) { c.Certificates = nil },
		"nothing against it": func(*tls.Config) {},
	} {
		conf := base()
		change(conf)
		c := tls.Client(n.raw(b.addr), conf)
		c.Write(hello{protocol, protocol, ClassControl, ident("a")}.append(nil))
		_, err := readAnswer(c)
		if fine := name == "nothing against it"; fine != (err == nil) || isTimeout(err) {
			t.Errorf("%s: %v", name, err)
		}
	}
	plain := n.raw(b.addr)
	plain.Write(hello{protocol, protocol, ClassControl, ident("a")}.append(nil))
	if _, err := readAnswer(plain); err == nil || isTimeout(err) {
		t.Errorf("without TLS: %v", err)
	}
	a := n.start("a", &recorder{}) // without TLS
	if _, err := a.RequestMember(ctx5(t), "b", 1, nil); err == nil {
		t.Error("a member without TLS was let in")
	}
	if _, _, err := b.Request(ctx5(t), a.addr, 1, nil); err == nil {
		t.Error("a member without TLS was asked")
	}
}

// firstBytes records the first bytes that a connection reads.
type firstBytes struct {
	net.Conn
	seen []byte
}

func (f *firstBytes) Read(b []byte) (int, error) {
	n, err := f.Conn.Read(b)
	if len(f.seen) < 4 {
		f.seen = append(f.seen, b[:n]...)
	}
	return n, err
}

// TLS is the outermost layer. The first byte on the wire is that of a TLS record, and the first one
// inside is that of HELLO.
func TestTLSIsOutermost(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	conf := ca.config(ca.issue("chainmail://prod/member/a"))
	a := n.start("a", &recorder{}, secured(conf))
	l := n.listen("b")
	defer l.Close()
	inside := make(chan []byte, 1)
	go func() {
		defer close(inside)
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(5 * time.Second))
		f := &firstBytes{Conn: c}
		tc := tls.Server(f, conf.server(tls.RequireAndVerifyClientCert))
		b := make([]byte, 4)
		if _, err := io.ReadFull(tc, b); err != nil {
			t.Error(err)
		}
		if len(f.seen) < 3 || f.seen[0] != 22 || f.seen[1] != 3 {
			t.Errorf("first bytes on the wire: %x", f.seen[:min(4, len(f.seen))])
		}
		if p := tc.ConnectionState().NegotiatedProtocol; p != "chainmail/1" {
			t.Errorf("protocol %q", p)
		}
		inside <- b
	}()
	ctx, done := context.WithTimeout(t.Context(), 5*time.Second)
	defer done()
	if _, _, err := a.Request(ctx, l.Addr().String(), 1, nil); err == nil {
		t.Error("an answer from nowhere")
	}
	if b := <-inside; string(b) != helloMagic {
		t.Errorf("first bytes inside: %q", b)
	}
}

// Raft connections are renewed between messages. Each message is answered, and the listener keeps
// only the newest connection.
func TestTLSRenewsRaft(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	often := func(_ *member, c *Config) { c.Renew = 20 * time.Millisecond }
	a := n.start("a", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/a"))), often)
	b := n.start("b", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/b"))), often)
	var echoes sync.WaitGroup
	defer echoes.Wait()
	defer b.RaftLayer().Close()
	echoes.Go(func() {
		for c, err := b.RaftLayer().Accept(); err == nil; c, err = b.RaftLayer().Accept() {
			echoes.Go(func() { io.Copy(c, c); c.Close() })
		}
	})
	c, err := a.RaftLayer().Dial(b.addr, 5*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	sent := []byte("a message in two parts")
	got := make([]byte, len(sent))
	eventually(t, "the connection was made again", func() bool {
		c.SetDeadline(time.Now().Add(time.Minute))
		for _, part := range [][]byte{sent[:9], sent[9:]} {
			if _, err := c.Write(part); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := io.ReadFull(c, got); err != nil || string(got) != string(sent) {
			t.Fatalf("answer %q, %v", got, err)
		}
		return a.Stats().Renewed >= 5
	})
	eventually(t, "the old connections are closed", func() bool { return a.Stats().Open == 1 && b.Stats().Open == 1 })
}

// loggedRepeats is how often logging.Sampled lets the same line pass.
const loggedRepeats = 5
