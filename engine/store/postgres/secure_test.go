package postgres

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// A database on another machine needs an sslmode. Any other than verify-full is warned about at
// each start.
func TestSSLMode(t *testing.T) {
	t.Setenv("PGSSLMODE", "")
	t.Setenv("PGHOST", "")
	const fine, warned, refused = "", "use sslmode=verify-full", "add sslmode=verify-full"
	for dsn, want := range map[string]string{
		"host=/run/postgresql":                         fine,
		"host=localhost":                               fine,
		"postgres://u@127.0.0.1/d":                     fine,
		"host=::1 sslmode=disable":                     fine,
		"host=db.example.com sslmode=verify-full":      fine,
		"host=db.example.com sslrootcert=system":       fine,
		"host=localhost,192.0.2.1 sslmode=verify-full": fine,
		"host=db.example.com sslmode=verify-ca":        warned,
		"host=db.example.com sslmode=require":          warned,
		"postgres://u@192.0.2.1/d?sslmode=disable":     warned,
		"host=localhost,192.0.2.1 sslmode=disable":     warned,
		"host=db.example.com":                          refused,
		"postgres://u@192.0.2.1/d":                     refused,
		"host=localhost,192.0.2.1":                     refused,
		"host=db.example.com sslmode=prefer":           refused,
		"host=db.example.com sslmode=allow":            refused,
	} {
		for range 2 {
			var log bytes.Buffer
			cfg := settings(dsn)
			cfg.Logger = hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: &log})
			ctx, stop := context.WithCancel(t.Context())
			stop() // so that no connection is tried
			_, err := Open(ctx, cfg)
			if err == nil || errors.Is(err, context.Canceled) == (want == refused) ||
				want == refused && !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %q", dsn, err, want)
			}
			if strings.Contains(log.String(), warned) != (want == warned) {
				t.Errorf("%s: the log has %q", dsn, log.String())
			}
		}
		if err := Check(dsn); (err != nil) != (want == refused) {
			t.Errorf("check %s: %v", dsn, err)
		}
	}
}

// The error of a wrong DSN gets into the log, so it must not have the password.
func TestErrorHasNoPassword(t *testing.T) {
	for _, dsn := range []string{
		"password = secret port=x",
		"password= 'secret' port=x",
		"password=my secret host=localhost",
		"pwd=secret port=x",
		"host= password=secret",
		"host=localhost dbname= password=secret",
		"postgres://u:my@secret@localhost/d",
		"postgres://u:my/secret%@localhost/d",
		"postgres://u:my@x?secret@localhost/d",
		"postgres://u:123/secret@localhost/d?sslmode=verify-full",
		"postgres://localhost/d?password=my&secret",
		"postgres://localhost?password=my@secret",
		"postgresql+psycopg://u:secret@localhost/d?sslmode=disable",
	} {
		if err := Check(dsn); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", dsn, err)
		}
	}
}

// Special characters are allowed where they cannot be misread.
func TestPasswordWithSpecialCharacters(t *testing.T) {
	for dsn, want := range map[string]string{
		"postgres://u:a%40b%2Fc@localhost/d%40e":        "a@b/c",
		"postgres://u:a?b:c@localhost/d":                "a?b:c",
		"postgres://localhost/d?user=u@x&password=a@b":  "a@b",
		"host=localhost password='a://b @c@'":           "a://b @c@",
		"host=localhost user='' password=a":             "a",
		"host=localhost application_name=a= password=b": "b",
	} {
		if c, err := parse(dsn, hclog.NewNullLogger()); err != nil || c.Password != want {
			t.Errorf("%s: %v, or the password is not %q", dsn, err, want)
		}
	}
}
