package store

import "testing"

// AddMigration makes the binary of a test know one more format, until the test ends.
func AddMigration(t *testing.T, cluster int, convert func(key, value []byte) ([]Op, error)) (format int) {
	before := migrations
	t.Cleanup(func() { migrations = before })
	migrations = append(migrations[:len(before):len(before)], migration{cluster, convert})
	return newestFormat()
}
