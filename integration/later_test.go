package integration

import (
	"fmt"
	"path/filepath"
	"testing"

	"chainmail/internal/test/overlay"
	"chainmail/internal/upgrade"
)

// laterFieldLine is logged by the receiver of each durable message that has the field of the later version.
const laterFieldLine = "a message has the later field"

// laterEdits make a version of Chainmail with one more cluster version, as docs/internals/formats.md
// describes it. It sets a new field in each durable message, and has a new store format.
func laterEdits() []overlay.Edit {
	version := upgrade.Supported().Newest + 1
	after := func(file, old, added string) overlay.Edit {
		return overlay.Edit{File: file, Old: old, New: old + added}
	}
	const messages = "internal/actors/messages/"
	return []overlay.Edit{
		after("internal/upgrade/upgrade.go", "var Features = []string{\n", fmt.Sprintf("%d: `a field for tests`,\n", version)),
		after(messages+"message.go", "type Message struct {\n", "Later string\n"),
		after(messages+"message.go", "func (m *Message) code(c *coder) {\n",
			fmt.Sprintf("c.since(%d, func() { c.text(&m.Later) })\n", version)),
		after(messages+"outbox.go", "func (o *Outbox) Send(m Message) {\n", fmt.Sprintf("m.Later = %q\n", laterFieldLine)),
		after(messages+"receiver.go", "m, a := &t.Messages[0], &c.Next\n", "if m.Later != `` { println(m.Later) }\n"),
		after("engine/store/migrate.go", "var migrations []migration\n", fmt.Sprintf(`func init() {
			migrations = append(migrations, migration{%d, func(key, value []byte) ([]Op, error) {
				return []Op{{bytes.Clone(key), append([]byte{}, value...)}}, nil
			}})
		}`, version)),
	}
}

// buildLater builds the program member/later with laterEdits, and returns its path.
func buildLater(t *testing.T) string {
	t.Helper()
	files, err := overlay.Apply("..", laterEdits())
	if err != nil {
		t.Fatal(err)
	}
	list, err := overlay.Write("..", t.TempDir(), files)
	if err != nil {
		t.Fatal(err)
	}
	return build(t, "..", "./integration/internal/member/later", "-overlay", list)
}

// Only the nightly tier builds the later version, so this tells at once if an edit has lost its place.
func TestLaterEditsFitTheSource(t *testing.T) {
	if _, err := overlay.Apply("..", laterEdits()); err != nil {
		t.Error(err)
	}
}

// countLaterFields returns how many messages have reached their receivers with the later field.
func (c *cluster) countLaterFields() (n int) {
	for _, m := range c.members {
		n += len(logLines(c.t, m, laterFieldLine))
	}
	return n
}

// checkRefusesSnapshot saves a snapshot with the program newer, and checks that older refuses it, and
// that newer does not.
func (c *cluster) checkRefusesSnapshot(older, newer string) {
	c.t.Helper()
	file := filepath.Join(c.t.TempDir(), "later.snapshot")
	if _, talk, code := runProgram(c.t, newer, c, "snapshot", "save", file); code != 0 {
		c.t.Fatalf("save a snapshot: %s", talk)
	}
	restore := []string{"snapshot", "restore", file, "--overwrite", "--yes"}
	before := c.placement().Delivery
	if out, talk, code := runProgram(c.t, older, c, restore...); code == 0 || !errorLines.MatchString(talk) {
		c.t.Errorf("the older program restores the newer snapshot: got exit code %d, want a refusal:\n%s%s", code, out, talk)
	} else {
		c.t.Logf("the older program refuses the snapshot:\n%s", talk)
	}
	// A restore pauses delivery before it writes.
	if after := c.placement().Delivery; after.HasPause() || after.Resumed != before.Resumed {
		c.t.Errorf("got the delivery %+v after the refusal, want that nothing has paused it", after)
	}
	if _, talk, code := runProgram(c.t, newer, c, restore...); code != 0 {
		c.t.Errorf("the newer program does not restore its snapshot: %s", talk)
	}
}
