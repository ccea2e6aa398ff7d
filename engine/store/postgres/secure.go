package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"net"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Check returns an error if Open would refuse the DSN without asking the database.
func Check(dsn string) error {
	_, err := parse(dsn, hclog.NewNullLogger())
	return err
}

// parse reads a DSN. Connections to another machine need an sslmode. If it is not verify-full, the
// log has a warning.
func parse(dsn string, log hclog.Logger) (*pgx.ConnConfig, error) {
	c, err := pgx.ParseConfig(dsn)
	if wrong := (*pgconn.ParseConfigError)(nil); errors.As(err, &wrong) {
		wrong.ConnString = "dsn" // pgx does not find every password, for example in "password = x"
	}
	if err != nil {
		return nil, err
	}
	host, undecided := unverified(c)
	switch {
	case undecided:
		return nil, fmt.Errorf("the database %s is on another machine, and the dsn does not insist on TLS: add sslmode=verify-full to it, and sslrootcert=FILE for a CA of your own; "+
			"sslmode=verify-ca, require and disable are allowed too, but then others on the network may read and change all copies", host)
	case host != "":
		log.Warn("others on the network may read and change what is sent to the database; use sslmode=verify-full", "peer", host)
	}
	return c, nil
}

// unverified returns a host on another machine whose certificate and name are not both checked, or
// "". undecided reports whether connections are tried with and without TLS, as they are if sslmode
// is missing.
func unverified(c *pgx.ConnConfig) (host string, undecided bool) {
	var plain, encrypted bool
	for _, x := range append([]*pgconn.FallbackConfig{{Host: c.Host, Port: c.Port, TLSConfig: c.TLSConfig}}, c.Fallbacks...) {
		if here(x) || x.TLSConfig != nil && !x.TLSConfig.InsecureSkipVerify {
			continue
		}
		host = cmp.Or(host, x.Host)
		plain = plain || x.TLSConfig == nil
		encrypted = encrypted || x.TLSConfig != nil
	}
	return host, plain && encrypted
}

// here reports whether a server is certainly on this machine.
func here(x *pgconn.FallbackConfig) bool {
	network, _ := pgconn.NetworkAddress(x.Host, x.Port)
	return network == "unix" || x.Host == "localhost" || net.ParseIP(x.Host).IsLoopback()
}
