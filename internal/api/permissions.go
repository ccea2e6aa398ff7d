package api

import (
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"slices"
	"strings"

	"chainmail/internal/actors/host"
)

// Permission allows calls to a method of an actor type.
type Permission struct{ Type, Method string } // "*" matches every type or every method

// Grant gives an access level, or the permission to call certain actor methods, to the holder of
// an API token or client certificate. It is one line of the token file (acl.token_file).
type Grant struct {
	Token       TokenHash
	Certificate string // ROLE/ID; "": the grant is for the token
	Right       Right  // Metrics, Read or Operate; Open if the grant gives Permission instead
	Permission  Permission
}

// Grants is the access control list of the API, as read from the token file. If it is not empty,
// callers have only the rights granted here; the role in a certificate alone gives none.
type Grants []Grant

// Caller holds the credentials that a request presents.
type Caller struct {
	Token       string
	Certificate string // ROLE/ID in a valid certificate of the cluster; "": there is none
}

// TokenHash is the SHA-256 hash of an API bearer token.
type TokenHash [sha256.Size]byte

// HashToken returns the SHA-256 hash of an API bearer token, the form in which grants store it.
func HashToken(token string) TokenHash { return sha256.Sum256([]byte(token)) }

const wildcard = "*"

// ParsePermission parses TYPE.METHOD. The name of a type may contain dots, so METHOD begins after
// the last one. Errors do not quote the text, because it may be a token in the wrong place.
func ParsePermission(text string) (Permission, error) {
	dot := strings.LastIndexByte(text, '.')
	if dot < 1 || dot == len(text)-1 {
		return Permission{}, errors.New(`"ask" is not followed by a permission; ` +
			"write ask TYPE.METHOD, with * for all types or all methods, for example ask bank.*")
	}
	p := Permission{text[:dot], text[dot+1:]}
	for _, name := range []string{p.Type, p.Method} {
		if name != wildcard && strings.ContainsAny(name, "*/@") {
			return Permission{}, errors.New(`"ask" is followed by a name that contains *, / or @; ` +
				"* stands only for a whole name, for example ask bank.*")
		}
	}
	return p, nil
}

func (p Permission) String() string { return "ask " + p.Type + "." + p.Method }

// allows reports whether p permits calling a method of type typ. The permission bank.* also covers
// types such as bank.account.
func (p Permission) allows(typ, method string) bool {
	if rest, ok := strings.CutPrefix(typ, p.Type); ok && p.Method == wildcard && strings.HasPrefix(rest, ".") {
		return true
	}
	return (p.Type == wildcard || p.Type == typ) && (p.Method == wildcard || p.Method == method)
}

// Matches reports whether p permits at least one of the given methods. The map is keyed by actor
// type.
func (p Permission) Matches(methods map[string][]*host.Method) bool {
	for typ, list := range methods {
		if slices.ContainsFunc(list, func(m *host.Method) bool { return p.allows(typ, m.Name) }) {
			return true
		}
	}
	return false
}

// of returns the highest right granted to c, and its per-method permissions. It compares token
// hashes in constant time to prevent timing attacks.
func (g Grants) of(c Caller) (right Right, calls permissions) {
	token := HashToken(c.Token)
	for _, x := range g {
		has := x.Certificate == c.Certificate
		if x.Certificate == "" {
			has = subtle.ConstantTimeCompare(x.Token[:], token[:]) == 1
		}
		switch {
		case has && x.Right == Open:
			calls = append(calls, x.Permission)
		case has:
			right = max(right, x.Right)
		}
	}
	return right, calls
}

type permissions []Permission

func (ps permissions) allow(typ, method string) bool {
	return slices.ContainsFunc(ps, func(p Permission) bool { return p.allows(typ, method) })
}

// Calls returns a function that reports whether c may call a method, for use in
// chainmail.Config.AllowClient. It returns nil if c has neither a permission nor at least the
// right Write. The read-only calls that the right Read allows are not considered.
func (g Grants) Calls(c Caller) func(typ, method string) bool {
	right, calls := g.of(c)
	switch {
	case right >= Write:
		return func(string, string) bool { return true }
	case calls == nil:
		return nil
	}
	return calls.allow
}
