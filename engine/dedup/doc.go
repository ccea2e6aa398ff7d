// Package dedup makes automatic retries safe. A caller numbers its requests in a Session, and each
// key records outcomes in a Table: those of all requests that have changed it, and those of all
// repeats. The table is stored in pages of the key, so it is committed and moved together with the
// state.
//
// This package may change with every version.
package dedup
