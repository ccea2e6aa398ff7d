package member

import (
	"strings"
	"testing"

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
