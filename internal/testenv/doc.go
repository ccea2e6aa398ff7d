// Package testenv decides which tests run, and how large they are. CONTRIBUTING.md describes the
// tiers. Each one includes those above it:
//
//	tier     command       go test flags  a test that starts here calls
//	short    make test     -short         nothing
//	gate     .ci/run       none           SkipIfShort
//	nightly  make nightly  -tags nightly  SkipUnlessNightly
//	soak     make soak     -tags soak     nothing; tests read Soak to choose their size
//
// The result of the short tier and of the gate must not depend on luck or on the speed of the
// machine. So their seeds are fixed (see [Seed]), they do not assert elapsed real time (see
// [CheckRealTime]), and they need no program besides Go (see [Program]).
package testenv
