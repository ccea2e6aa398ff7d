package pki

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/syncx"
	"chainmail/internal/textio"
	"chainmail/transport"
)

// Revoked knows the members and certificates that may no longer connect or stay connected: those in
// the revocation list, and those that the CAs no longer vouch for. It is safe for concurrent use.
type Revoked struct {
	path string // "": the list is empty
	set  *Set   // nil: without TLS
	log  hclog.Logger
	now  atomic.Pointer[revoked]
}

// revoked is the parsed content of the revocation file.
type revoked struct {
	text    string
	members map[string]bool
	serials map[string]bool // hexadecimal
}

// ReadRevoked loads the revocation list from a file with lines of `member ID` or `serial HEX`, and
// comments that begin with #. If path is "", the list is empty. set has the member's certificate and
// the trusted CAs, or is nil.
func ReadRevoked(path string, set *Set, log hclog.Logger) (*Revoked, error) {
	r := &Revoked{path: path, set: set, log: log}
	l, err := r.read()
	r.now.Store(l)
	return r, err
}

// notAnID matches a list, a pattern, a certificate's name, or an ID in quotes or with invisible characters.
// It would revoke nobody.
var notAnID = regexp.MustCompile(`[,;/=*"'<>\pC]`)

func (r *Revoked) read() (*revoked, error) {
	if r.path == "" {
		return &revoked{}, nil
	}
	content, err := textio.ReadFile(r.path)
	if errors.As(err, new(*textio.Error)) {
		return nil, fmt.Errorf("tls.revoked_file: %w", err)
	}
	if err != nil {
		return nil, fmt.Errorf("tls.revoked_file: %w; the file may be empty, but it must exist", err)
	}
	l := &revoked{text: content, members: map[string]bool{}, serials: map[string]bool{}}
	for i, line := range strings.Split(content, "\n") {
		line, _, _ = strings.Cut(line, "#")
		f := strings.Fields(line)
		if len(f) == 0 {
			continue
		}
		serial, number := new(big.Int), false
		if len(f) == 2 {
			serial, number = serial.SetString(strings.ReplaceAll(f[1], ":", ""), 16)
		}
		switch {
		case len(f) == 2 && f[0] == "member" && !notAnID.MatchString(f[1]):
			l.members[f[1]] = true
		case number && f[0] == "serial" && serial.Sign() >= 0:
			l.serials[serial.Text(16)] = true // as Check formats it: lower case, no leading zeros
		default:
			return nil, fmt.Errorf("tls.revoked_file %s, line %d: %q is neither `member ID` nor `serial HEX`; write one on each line",
				r.path, i+1, strings.TrimSpace(line))
		}
	}
	return l, nil
}

// Check returns an error if a member, or any certificate in its TLS certificate chain, is revoked.
// That includes intermediate CAs. It also returns one if the chain has expired, or its CA was dropped.
// For a caller that is not a member, pass "" as the member.
func (r *Revoked) Check(member string, chain []*x509.Certificate) error {
	l := r.now.Load()
	names := []string{member}
	if len(chain) > 0 {
		for _, u := range chain[0].URIs {
			id, _ := strings.CutPrefix(u.Path, "/"+transport.RoleMember+"/")
			names = append(names, id)
		}
	}
	for _, id := range names {
		if l.members[id] {
			return fmt.Errorf("member %s: %w", id, transport.ErrRevoked)
		}
	}
	for _, c := range chain {
		if serial := c.SerialNumber.Text(16); l.serials[serial] {
			return fmt.Errorf("member %s, certificate %s: %w", member, serial, transport.ErrRevoked)
		}
	}
	if r.set == nil || len(chain) == 0 {
		return nil
	}
	if err := r.set.checkPeer(chain, member != ""); err != nil {
		return fmt.Errorf("%w: %w", transport.ErrCertificate, err)
	}
	return nil
}

// pollInterval is how often the revocation file and the CA file are checked for changes.
const pollInterval = 2 * time.Second

// Follow polls the revocation file and the CA file until ctx is done. It calls recheck each time,
// because certificates also expire while no file changes.
func (r *Revoked) Follow(ctx context.Context, recheck func()) {
	if r.path == "" && r.set == nil {
		return
	}
	for logged := ""; syncx.Sleep(ctx, pollInterval); {
		if r.set != nil {
			r.set.reloadRoots()
		}
		switch err := r.reload(); {
		case err == nil:
			logged = ""
		case logged != err.Error():
			r.log.Error("the list of revoked members cannot be read; the previous list stays in use", "error", err)
			logged = err.Error()
		}
		recheck()
	}
}

// reload reads the revocation file again, and uses it if it has changed.
func (r *Revoked) reload() error {
	l, err := r.read()
	if err == nil && l.text != r.now.Load().text {
		r.now.Store(l)
		r.log.Info("members and certificates are revoked by a new list",
			"members", len(l.members), "certificates", len(l.serials))
	}
	return err
}
