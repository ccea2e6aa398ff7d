// Package integration tests the production binary. Package process runs the members as processes,
// and package load checks what callers see.
//
// make test runs README's cluster. The gate adds load, signals, kill -9, and the tests that
// guarantees name. make integration adds the other scenarios that need only Go. make nightly adds
// those that are slow, or need root or other programs. Tests run in parallel, unless they have
// tight limits on real time or change the environment.
//
// The Go names in this package may change with every version.
package integration
