// Package integration tests the production binary. Package process runs the members as processes,
// and package load checks what callers see.
//
// make test runs one cluster, the gate runs the core, and make integration runs everything. Tests run
// in parallel, unless they have tight limits on real time or change the environment.
//
// This package may change with every version.
package integration
