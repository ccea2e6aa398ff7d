// Package postgres registers the PostgreSQL store, so that members can keep their copies in
// PostgreSQL. Import it only for this side effect:
//
//	import _ "chainmail/store/postgres"
//
// Config.Store can then be chainmail.StorePostgres. Binaries without this import do not link the
// database driver. The cluster command includes it, but package command does not.
package postgres

import (
	"context"

	"github.com/hashicorp/go-hclog"

	"chainmail/engine/store"
	"chainmail/engine/store/postgres"
)

func init() { store.Postgres = driver{} }

type driver struct{}

func (driver) Check(dsn string) error { return postgres.Check(dsn) }

func (driver) Open(ctx, lifetime context.Context, dsn string, owner store.Owner, log hclog.Logger) (store.Backend, error) {
	s, err := postgres.Open(ctx, postgres.Config{DSN: dsn, Owner: owner, Lifetime: lifetime, Logger: log})
	if err != nil {
		return nil, err // a nil *postgres.Backend in the interface would not be equal to nil
	}
	return s, nil
}
