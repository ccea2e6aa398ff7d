// Package testenv decides which tests run, and how large they are. CONTRIBUTING.md describes the
// tiers. A tier also runs the tests of the faster tiers. A test names its tier in its first line:
//
//	tier         command           go test flags      first line of a test
//	short        make test         -short             nothing
//	gate         .ci/run           none               SkipIfShort
//	integration  make integration  -tags integration  SkipUnlessIntegration
//	nightly      make nightly      -tags nightly      SkipUnlessNightly
//	soak         make soak         -tags soak         SkipUnlessSoak; others grow with Size
//
// No result may depend on the speed of the machine, except in make realtime (see [CheckRealTime]).
// The result of the first three tiers must not depend on luck either. So their seeds are fixed (see
// [Seed]), and they need no program besides Go (see [Program]). As an exception, the gate opens
// stored data in PostgreSQL. The Makefile passes the same seed to property tests, as RAPID_SEED.
package testenv
