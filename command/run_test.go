package command

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chainmail"
	"chainmail/internal/process"
)

// The application has the last word on the configuration of its members.
func TestRunConfigures(t *testing.T) {
	file := filepath.Join(t.TempDir(), "member.hcl")
	addrs, err := process.Addresses(2)
	if err != nil {
		t.Fatal(err)
	}
	port := func(i int) string { return addrs[i][strings.LastIndex(addrs[i], ":")+1:] }
	text := fmt.Sprintf("data_dir = %q\nports {\n http = %s\n cluster = %s\n}\n", t.TempDir(), port(0), port(1))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	var talk bytes.Buffer
	c := &cli{name: "cluster", in: strings.NewReader(""), out: io.Discard, talk: &talk, adapt: func(c *chainmail.Config) { c.NodeID = "chosen" }}
	if code := c.run(t.Context(), []string{"agent", "--config", file, "--stop-on-stdin-eof"}); code != exitOK || !strings.Contains(talk.String(), "member is running: member=chosen") {
		t.Errorf("code %d\n%s", code, &talk)
	}
}
