package pgtest

import "testing"

// StartStandby starts a server that follows s by streaming replication, and stops when the test ends.
// It is asynchronous until synchronous_standby_names is set in s.
func (s *Server) StartStandby(t testing.TB) *Server {
	t.Helper()
	return start(t, s.bin, func(standby *Server) error {
		return standby.runProgram("pg_basebackup", "--dbname", s.DSN(), "--pgdata", standby.data(),
			"--write-recovery-conf", "--checkpoint", "fast", "--no-sync")
	})
}

// Promote makes a standby a primary, and waits until it takes writes.
func (s *Server) Promote() error {
	return s.runProgram("pg_ctl", "promote", "--pgdata", s.data(), "--wait")
}
