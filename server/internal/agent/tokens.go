package agent

import (
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"chainmail/internal/actors/host"
	"chainmail/internal/api"
	"chainmail/internal/member"
	"chainmail/internal/textio"
	"chainmail/transport"
)

const (
	// minTokenLength is the minimum length of an API token, in characters. A random token of this length
	// has at least 128 bits, even in hexadecimal.
	minTokenLength = 32
	// tokenPollInterval is how often the agent checks whether the token file has changed.
	tokenPollInterval = time.Second
)

// tokenFile reads the API's access control file (acl.token_file), which grants rights to bearer
// tokens and certificates, and detects its changes. An empty path means that none is configured.
type tokenFile struct {
	path string
	seen string // content or error text of the last read, to detect changes
}

// read parses the file and returns its grants. It also reports whether the file has changed since
// the last call.
func (f *tokenFile) read() (g api.Grants, changed bool, err error) {
	if f.path == "" {
		return nil, false, nil
	}
	content, err := textio.ReadFile(f.path)
	if err != nil {
		changed = f.seen != err.Error()
		f.seen = err.Error()
		return nil, changed, fmt.Errorf("acl.token_file: %w", err)
	}
	changed = f.seen != content
	f.seen = content
	g, err = parseGrants(f.path, f.seen)
	return g, changed, err
}

// secretLines iterates over the lines of a token or key file, with their line numbers (from 1). It
// skips empty lines and comments.
func secretLines(content string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for i, line := range strings.Split(content, "\n") {
			line = strings.TrimSpace(line)
			if line != "" && line[0] != '#' && !yield(i+1, line) {
				return
			}
		}
	}
}

// parseGrants parses a token file. Each line has a right or a permission, followed by the token or
// certificate that holds it. At least one line must grant the right operate.
func parseGrants(path, content string) (api.Grants, error) {
	var all api.Grants
	operates := false
	for n, line := range secretLines(content) {
		g, err := ParseGrant(line)
		if err != nil {
			return nil, fmt.Errorf("acl.token_file: %s:%d: %w", path, n, err)
		}
		operates = operates || g.Right == api.Operate
		all = append(all, g)
	}
	if !operates {
		return nil, fmt.Errorf(`acl.token_file: %s gives nobody the "operate" right`, path)
	}
	return all, nil
}

// ParseGrant parses one line of a token file.
func ParseGrant(line string) (g api.Grant, err error) {
	words := strings.Fields(line)
	next := func() (word string) {
		if len(words) > 0 {
			word, words = words[0], words[1:]
		}
		return word
	}
	switch next() {
	case "metrics":
		g.Right = api.Metrics
	case "read":
		g.Right = api.Read
	case "operate":
		g.Right = api.Operate
	case "ask":
		g.Permission, err = api.ParsePermission(next())
		if err != nil {
			return g, err
		}
	default:
		return g, errors.New(`the line does not begin with "metrics", "read", "ask" or "operate"`)
	}
	holder := next()
	if extra := next(); strings.HasPrefix(extra, "#") {
		return g, errors.New("a comment would become a part of the token; put it on a line of its own")
	} else if extra != "" {
		return g, errors.New("the line has too many words; it needs one right, and one token or certificate without spaces")
	}
	if name, ok := strings.CutPrefix(holder, "certificate:"); ok {
		g.Certificate, err = certificateName(name)
	} else {
		g.Token, err = tokenHash(holder)
	}
	return g, err
}

// certificateName validates name as the ROLE/ID of a certificate and returns it. It rejects the
// role member, because members need no grants from the token file.
func certificateName(name string) (string, error) {
	role, id, _ := strings.Cut(name, "/")
	_, err := transport.Name(transport.DefaultCluster, role, id)
	if err != nil || role == transport.RoleMember || strings.Contains(id, ",") {
		return "", errors.New(`"certificate:" is not followed by client/ID, admin/ID or metrics/ID; ` +
			"for the certificate of `cluster tls cert shop --role client`, write certificate:client/shop")
	}
	return name, nil
}

// unusedGrants returns a warning for each line of the API's token file that has no effect on this
// member. Such a line may be a mistake, but it may also be meant for an actor type that is
// deployed later. certificates is true if client certificates identify callers.
func unusedGrants(all api.Grants, types []*host.Type, certificates bool) (why []string) {
	known := api.Signatures(types)
	for typ := range known { // every type also has the pseudo-method watch
		known[typ] = append(known[typ], &host.Method{Name: "watch"})
	}
	for _, g := range all {
		if g.Certificate != "" && !certificates {
			why = append(why, fmt.Sprintf("certificate:%s has no effect: "+
				`certificates identify nobody without a "tls" block, or with tls.verify_role = false`, g.Certificate))
		}
		if g.Right == api.Open && !g.Permission.Matches(known) {
			why = append(why, fmt.Sprintf("%q allows nothing: this program has no such method; its actor types are %s",
				g.Permission, strings.Join(slices.Sorted(maps.Keys(known)), ", ")))
		}
	}
	return why
}

// Text that is not understood must never become a secret, because others may know or guess it. But a secret
// may come from a password generator, so no single character shows a mistake.
var (
	mistypedHolder = anyOf(
		`(?i:sha-?256|certificate|^sha\d+\W)`,
		`(?i:(^|[:=/])(client|admin|metrics|member)/)`, // a certificate with another prefix, or without one
		`^(?i:cn|ou|subject)=[\w-]{4}`,                 // its subject
		`^[\w-]{2,16}(:[\w./:@-]+|=[\w-]{32,})$`,       // a label, such as hash: or token=
	)
	// placeholder matches what a template has in place of a secret.
	placeholder = anyOf(`^<.*>$`, `^\$?\{.*\}$`, `^\$\(.*\)$`, `^\$[A-Z_0-9]+$`, `^%[A-Z_0-9]+%$`)
	notAToken   = anyOf(
		`^(".*"|'.*'|\x60.*\x60|\[.*\]|\(.*\))$`, // quotes or brackets around it
		`^[\w+/=-]{32,}[,;#]`,                    // a list or a comment after it
		`^[\w.+-]+@[\w.-]+\.[a-z]+$`,             // an email address
		`^@?[.~]?(/[a-z0-9_.-]+){2,}$`,           // the path of a file that has it
		`[^!-~]`,                                 // what no header can carry
	)
)

func anyOf(patterns ...string) *regexp.Regexp { return regexp.MustCompile(strings.Join(patterns, "|")) }

// tokenHash returns the hash of a token from the token file. The file has either the token in
// plain text, or "sha256:" followed by its hash in hexadecimal.
func tokenHash(token string) (h api.TokenHash, err error) {
	if digits, ok := strings.CutPrefix(token, "sha256:"); ok {
		b, err := hex.DecodeString(digits)
		if err != nil || len(b) != len(h) {
			return h, fmt.Errorf(`"sha256:" is not followed by the %d hexadecimal digits of a token's hash`, 2*len(h))
		}
		if api.TokenHash(b) == api.HashToken("") {
			return h, errors.New(`"sha256:" is followed by the hash of an empty text, ` +
				"which would give the right to all callers without a token")
		}
		return api.TokenHash(b), nil
	}
	if mistypedHolder.MatchString(token) {
		return h, errors.New("write a hash as sha256:HEX, and a certificate as certificate:ROLE/ID, in lower case")
	}
	if len(token) < minTokenLength {
		return h, fmt.Errorf("a token needs at least %d characters; create one with: cluster token FILE RIGHT", minTokenLength)
	}
	if notAToken.MatchString(token) || placeholder.MatchString(token) {
		return h, errors.New("this is not one token of random ASCII characters, without quotes or brackets; " +
			"if it is meant as it is, write its hash as sha256:HEX")
	}
	return api.HashToken(token), nil
}

// readTokens reloads the token file if it has changed, or unconditionally if force is set. If the
// file is invalid, the previous grants stay in effect.
func (a *agent) readTokens(force bool) {
	g, changed, err := a.tokens.read()
	switch {
	case a.tokens.path == "" || !changed && !force:
	case err != nil:
		a.log.Error("the token file has errors, so the old tokens stay valid", "error", err)
	default:
		a.grants.Store(&g)
		a.api.SetGrants(g)
		a.log.Info("token file read again")
		a.warnUnusedGrants(g)
	}
}

// warnUnusedGrants logs a warning for each line of the API's token file that has no effect, such
// as a permission for an unknown method.
func (a *agent) warnUnusedGrants(g api.Grants) {
	for _, why := range unusedGrants(g, member.Of(a.node).Host.Types(), certificateCluster(a.cfg.Node) != "") {
		a.log.Warn("a line of the token file has no effect", "error", why)
	}
}
