package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"regexp"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Check returns an error if Open would refuse the DSN without asking the database.
func Check(dsn string) error {
	_, err := parse(dsn, hclog.NewNullLogger())
	return err
}

// parse parses a DSN and checks that it is secure. For a server on another machine, it refuses a
// DSN that leaves TLS optional, and logs a warning unless sslmode is verify-full.
func parse(dsn string, log hclog.Logger) (*pgx.ConnConfig, error) {
	if err := ambiguous(dsn); err != nil {
		return nil, err
	}
	c, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, withoutPassword(err, dsn)
	}
	host, undecided := unverified(c)
	switch {
	case undecided:
		return nil, fmt.Errorf(`the database %s is on another machine, and "dsn" does not require TLS: `+
			"add sslmode=verify-full to it, and sslrootcert=FILE for a CA of your own; "+
			"sslmode=verify-ca, require and disable are allowed too, but then others on the network may read and change all copies", host)
	case host != "":
		log.Warn("others on the network may read and change what is sent to the database; use sslmode=verify-full", "peer", host)
	}
	return c, nil
}

var (
	isURL       = regexp.MustCompile(`^postgres(ql)?://`)
	hasScheme   = regexp.MustCompile(`^[^=]*://`)
	strayAt     = regexp.MustCompile(`^\w+://[^@/]*([@/][^?]*|[?&]\w*password=[^/]*)@`)
	emptyValue  = regexp.MustCompile(`(^|\s)\w+\s*=\s+\w*password\s*=`)
	hasPassword = regexp.MustCompile(`(?is)password|:.*@`)
)

// ambiguous rejects a DSN in which pgx would take a part of the password for a host, a database or
// another setting. That part could otherwise leak into errors and the log.
func ambiguous(dsn string) error {
	switch {
	case hasScheme.MatchString(dsn) && !isURL.MatchString(dsn):
		return errors.New(`a URL in "dsn" must begin with postgres:// or postgresql://`)
	case strayAt.MatchString(dsn):
		return errors.New(`"dsn" contains a misplaced @; in names and passwords, write @ as %40 and / as %2F`)
	case emptyValue.MatchString(dsn):
		return errors.New(`the key before the password in "dsn" has no value; write '' for an empty one`)
	}
	return nil
}

// withoutPassword returns an error of pgx.ParseConfig in a form that may be logged. pgx quotes the
// part that it cannot read, and that may be a part of the password.
func withoutPassword(err error, dsn string) error {
	if wrong := (*pgconn.ParseConfigError)(nil); errors.As(err, &wrong) {
		wrong.ConnString = "dsn" // it may have a password under a wrong key, such as pwd
	}
	var file *fs.PathError
	switch {
	case !hasPassword.MatchString(dsn):
		return err
	case errors.As(err, &file):
		return fmt.Errorf(`read a file named in "dsn": %w`, file)
	}
	return errors.New(`"dsn" is invalid, and the reason could show its password; ` +
		"move the password to PGPASSFILE or PGPASSWORD, and try again")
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
