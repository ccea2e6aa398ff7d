package postgres

import (
	"context"

	"github.com/hashicorp/go-hclog"

	"chainmail/engine/store"
)

func init() { store.Postgres = driver{} }

type driver struct{}

func (driver) Check(dsn string) error { return Check(dsn) }

func (driver) Open(ctx, lifetime context.Context, dsn, dir string, owner store.Owner, log hclog.Logger) (store.Backend, error) {
	s, err := Open(ctx, Config{DSN: dsn, Dir: dir, Owner: owner, Lifetime: lifetime, Logger: log})
	if err != nil {
		return nil, err // a nil *Backend in the interface would not be equal to nil
	}
	return s, nil
}
