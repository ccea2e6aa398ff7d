package transport

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
)

func secret(fill byte) []byte { return bytes.Repeat([]byte{fill}, MinClusterKey) }

func sharing(keys ...[]byte) func(*member, *Config) {
	return func(_ *member, c *Config) { c.ClusterKeys = keys }
}

// keySamples has one example of everything that is sent to prove a cluster key.
func keySamples() map[string][]byte {
	return map[string][]byte{
		"challenge":  challenge(secret(1)),
		"proof":      append(challenge(secret(2)), proofOf(secret(3), listenerProves, secret(1), secret(2))...),
		"proof-back": proofOf(secret(3), dialerProves, secret(1), secret(2)),
	}
}

func TestTruncatedProofs(t *testing.T) {
	for name, read := range map[string]func(io.Reader) error{
		"challenge": func(r io.Reader) error { _, err := readChallenge(r); return err },
		"proof":     func(r io.Reader) error { _, _, err := readProof(r); return err },
	} {
		b := keySamples()[name]
		if err := read(bytes.NewReader(b)); err != nil {
			t.Errorf("%s as a whole: %v", name, err)
		}
		for i := 1; i < len(b); i++ {
			if err := read(bytes.NewReader(b[:i])); err != io.ErrUnexpectedEOF {
				t.Errorf("%s cut at %d: %v", name, i, err)
			}
		}
	}
}

// Members connect, in every class, only if they have a cluster key in common. If not, both log the
// same reason a few times, and what to do.
func TestClusterKey(t *testing.T) {
	one, two, three := secret(1), secret(2), secret(3)
	for _, c := range []struct {
		name             string
		dialer, listener [][]byte
		ok               bool
	}{
		{"the same", [][]byte{one}, [][]byte{one}, true},
		{"another one", [][]byte{one}, [][]byte{two}, false},
		{"none at the dialer", nil, [][]byte{one}, false},
		{"none at the listener", [][]byte{one}, nil, false},
		{"a new one is added at the dialer", [][]byte{one, two}, [][]byte{one}, true},
		{"a new one is added at the listener", [][]byte{one}, [][]byte{one, two}, true},
		{"the new one is used", [][]byte{one, two}, [][]byte{two, one}, true},
		{"the old one is dropped at the dialer", [][]byte{two}, [][]byte{two, one}, true},
		{"the old one is dropped at the listener", [][]byte{two, one}, [][]byte{two}, true},
		{"two others", [][]byte{one, two}, [][]byte{three}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			n := loopback(t)
			var dialerLog, listenerLog warnings
			a := n.start("a", &recorder{}, sharing(c.dialer...), dialerLog.take)
			b := n.start("b", &recorder{}, sharing(c.listener...), listenerLog.take)
			b.RaftLayer().Close() // nobody accepts its connections here
			for range 2 {
				for class := ClassRaft; class <= ClassHeartbeat; class++ {
					_, raw, _, err := a.dial(ctx5(t), b.addr, class, "b")
					if err == nil {
						a.conns.remove(raw)
					}
					if c.ok != (err == nil) || err != nil && (!errors.Is(err, ErrClusterKey) || errors.Is(err, ErrUnreachable)) {
						t.Errorf("%s: %v", class, err)
					}
				}
			}
			if c.ok {
				return
			}
			for side, log := range map[string]*warnings{"dialer": &dialerLog, "listener": &listenerLog} {
				eventually(t, side+" warns", func() bool { return strings.Contains(log.String(), "cluster_key_file") })
				if k := strings.Count(log.String(), "cluster_key_file"); k > loggedRepeats {
					t.Errorf("the %s warns %d times: %s", side, k, log.String())
				}
			}
		})
	}
}

// A stranger who sends back what the listener has proved, or a proof from an earlier connection,
// proves nothing.
func TestProofsAreNotRepeated(t *testing.T) {
	n := loopback(t)
	b := n.start("b", &recorder{}, sharing(secret(1)))
	mine := nonce()
	begin := func() (conn io.ReadWriter, theirs, proof []byte) {
		conn = n.raw(b.addr)
		if _, err := conn.Write(challenge(mine)); err != nil {
			t.Fatal(err)
		}
		theirs, proof, err := readProof(conn)
		if err != nil || !bytes.Equal(proof, proofOf(secret(1), listenerProves, mine, theirs)) {
			t.Fatalf("the listener proves nothing: %v", err)
		}
		return conn, theirs, proof
	}
	good, theirs, _ := begin()
	earlier := proofOf(secret(1), dialerProves, mine, theirs)
	greet := hello{protocol, protocol, ClassControl, ident("x")}.append(nil)
	good.Write(append(earlier, greet...))
	if _, err := readAnswer(good); err != nil {
		t.Fatalf("the right proof: %v", err)
	}
	for name, proof := range map[string]func(listeners []byte) []byte{
		"the listener's own": func(l []byte) []byte { return l },
		"an earlier one":     func([]byte) []byte { return earlier },
	} {
		conn, _, listeners := begin()
		conn.Write(proof(listeners))
		if _, err := readAnswer(conn); !errors.Is(err, ErrClusterKey) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A listener without the key cannot tell a member that it was removed.
func TestRefusalsWithoutTheKeyAreNotBelieved(t *testing.T) {
	n := loopback(t)
	a := n.start("a", &recorder{}, sharing(secret(1)))
	for name, answer := range map[string][]byte{"refusal": appendRefused(nil, ErrRemoved),
		"hello": hello{protocol, protocol, ClassControl, ident("b")}.append(nil)} {
		_, _, _, err := a.dial(ctx5(t), n.fake(answer, false), ClassControl, "b")
		if !errors.Is(err, ErrClusterKey) || errors.Is(err, ErrRemoved) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestClusterKeyWithTLS(t *testing.T) {
	n, ca := loopback(t), newAuthority(t)
	a := n.start("a", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/a"))), sharing(secret(1)))
	b := n.start("b", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/b"))), sharing(secret(1)))
	if got := echoRaft(t, a, b, "raft"); got != "raft" {
		t.Errorf("raft stream carried %q", got)
	}
	c := n.start("c", &recorder{}, secured(ca.config(ca.issue("chainmail://prod/member/c"))), sharing(secret(2)))
	if _, _, err := c.Request(ctx5(t), b.addr, 1, nil); !errors.Is(err, ErrClusterKey) {
		t.Errorf("another key: %v", err)
	}
}
