package main

import "testing"

func TestLicensesIncludeThoseOfCopiedPackages(t *testing.T) {
	files, err := licenses(buildEnv, "chainmail/cmd/cluster")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{
		"licenses/go/LICENSE",
		"licenses/go/src/vendor/golang.org/x/net/LICENSE",
		"licenses/github.com/hashicorp/raft/LICENSE",
		"licenses/github.com/klauspost/compress/zstd/internal/xxhash/LICENSE.txt",
	} {
		if files[name] == "" {
			t.Errorf("the archive lacks %s", name)
		}
	}
}
