package agent

import (
	"cmp"
	"context"
	"io"
	"net/http"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/actors/host"
	"chainmail/server/internal/config"
)

// Options are what an agent gets from the command line.
type Options struct {
	Config   config.Agent // with the program's actor types
	File     *config.File // from which Config was made; a reload is compared with it
	Source   Source       // nil if there is nothing to reload
	Program  Program
	Log      hclog.InterceptLogger
	Lifeline io.Reader // if not nil, the agent stops when this reader reaches EOF
}

// Source reads the configuration again, at SIGHUP.
type Source interface {
	Load() (*config.File, config.Agent, error)
}

// Program has the application's version and hooks. server.Program documents them.
type Program struct {
	Version   string
	Configure func(*chainmail.Config) error
	Setup     func(context.Context, *chainmail.Node, *http.ServeMux) error
	OnReady   func(context.Context, actor.Asker) error

	ConfigureHTTP func(*http.Server)
}

// Validate checks a configuration against the binary's actor types, and that the files it names are
// usable. It returns a warning for each line of these files that has no effect, or may be a mistake.
func Validate(a config.Agent, types []*host.Type) (warnings []string, err error) {
	grants, _, err := (&tokenFile{path: a.TokenFile}).read()
	_, warnings, keys := clusterKeys(a.ClusterKeyFile)
	for _, why := range unusedGrants(grants, types, certificateCluster(a.Node) != "") {
		warnings = append(warnings, a.TokenFile+": "+why)
	}
	return warnings, cmp.Or(a.Node.Check(), err, keys, a.Node.CheckFiles())
}
