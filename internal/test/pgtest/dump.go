package pgtest

import (
	"bytes"
	"fmt"
	"regexp"
)

// restrictLines matches the commands of newer versions of pg_dump that an older psql refuses.
var restrictLines = regexp.MustCompile(`(?m)^\\(un)?restrict .*\n`)

// Dump returns the server's database as SQL, written by pg_dump.
func (s *Server) Dump() ([]byte, error) {
	var stderr bytes.Buffer
	cmd := s.command("pg_dump", "--no-owner", "--dbname", s.DSN())
	cmd.Stderr = &stderr
	dump, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("pg_dump: %w\n%s", err, &stderr)
	}
	return restrictLines.ReplaceAll(dump, nil), nil
}

// Load runs the SQL of a dump in the server's database.
func (s *Server) Load(dump []byte) error {
	cmd := s.command("psql", "--no-psqlrc", "--quiet", "--set", "ON_ERROR_STOP=1", "--dbname", s.DSN())
	cmd.Stdin = bytes.NewReader(dump)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("psql: %w\n%s", err, out)
	}
	return nil
}
