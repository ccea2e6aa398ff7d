package founding_test

import (
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/founding"
	_ "chainmail/server/s3"
)

func TestCallerChoosesNoServerAndNoCredentials(t *testing.T) {
	configured := []string{"s3://backups/shop?endpoint=http://127.0.0.1:1&credentials=role", ""}
	for location, isAllowed := range map[string]bool{
		"/mnt/backups":           true,
		"s3://other?region=west": true,
		"s3://backups/shop/old?credentials=role&endpoint=http://127.0.0.1:1": true,
		"s3://backups/shop/old?credentials=role&endpoint=http://127.0.0.1:2": false,
		"s3://backups?credentials=role":                                      false,
		"s3://backups?profile=admin":                                         false,
	} {
		if err := founding.CheckAccess(membership.Source{Location: location}, configured); (err == nil) != isAllowed {
			t.Errorf("%s: got %v, want it allowed: %t", location, err, isAllowed)
		}
	}
}
