package member

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
	"chainmail/transport"
)

func TestTooLargeMessageIsLogged(t *testing.T) {
	var log testenv.Buffer
	c := Config{Logger: hclog.New(&hclog.LoggerOptions{Output: &log})}
	s := &sender{clusterView: newClusterView(&env{Config: c})}
	s.handleSendError(protocol.Message{To: "m2", Body: &protocol.RangesCopied{}}, 0, transport.ErrTooBig)
	for _, want := range []string{"[ERROR]", "peer=m2", "RangesCopied"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("got the log %q, want %q in it", log.String(), want)
		}
	}
}

func TestAnswersToMembersThatHaveLeftExpire(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var early earlyAnswers
		early.put(protocol.Message{To: "left"})
		time.Sleep(removedMemberTTL)
		early.put(protocol.Message{To: "new"})
		early.expire()
		if got := early.take(func(string) bool { return true }); len(got) != 1 || got[0].To != "new" {
			t.Errorf("got %v, want only the answer to the new member", got)
		}
	})
}
