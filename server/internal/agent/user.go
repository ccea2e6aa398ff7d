package agent

import (
	"net/http"

	"chainmail"
	"chainmail/internal/localuser"
)

// userCheck returns api.Options.CheckUser. It is nil if callers have credentials, or if the
// operator has chosen to admit everybody.
func (a *agent) userCheck() func(*http.Request) error {
	if t := a.cfg.Node.TLS; a.cfg.TokenFile != "" || t.CAFile != "" || t.Mode == chainmail.TLSInsecure {
		return nil
	}
	return checkUser
}

// checkUser returns an error unless r comes from the member's own user or from root. A connection
// that has passed is not checked again.
func checkUser(r *http.Request) error {
	c := r.Context().Value(connKey{}).(*limitedConn)
	if c.isOwnUser.Load() {
		return nil
	}
	err := localuser.Check(c)
	c.isOwnUser.Store(err == nil)
	return err
}
