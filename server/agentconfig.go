package server

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"chainmail"
	"chainmail/server/internal/config"
)

// agentFlags are the flags from which an agent gets its configuration, at the start and at each
// reload. If only path is set, Load returns the settings of that file.
type agentFlags struct {
	path  string // configuration file or directory; "" with --dev
	isDev bool

	nodeID, dataDir       string
	httpPort, clusterPort int
	publicAddr            string
	join                  []string
	given                 []*pflag.Flag // on the command line or in the environment
}

func (o *agentFlags) register(f *pflag.FlagSet) {
	f.StringVar(&o.path, "config", "", "configuration file, or directory of *.hcl files")
	f.BoolVar(&o.isDev, "dev", false, "run a cluster of one member, in memory, on loopback")
	// Not --id, which would be read from CLUSTER_ID. Other software sets that variable, to the same
	// value on all machines.
	f.StringVar(&o.nodeID, "node-id", "", "`ID` of this member; overrides \"node_id\"")
	f.StringVar(&o.dataDir, "data-dir", "", "`DIR` for this member's data; overrides \"data_dir\"")
	f.IntVar(&o.httpPort, "http-port", 0, "`PORT` of the HTTP API; overrides ports.http")
	f.IntVar(&o.clusterPort, "cluster-port", 0, "`PORT` for other members and Go clients; overrides ports.cluster")
	f.StringVar(&o.publicAddr, "public-addr", "",
		"`HOST:PORT` for the application's own routes; overrides \"public_addr\"")
	f.StringSliceVar(&o.join, "join", nil,
		"cluster port of another member, as `HOST:PORT`; may be repeated; overrides server.retry_join")
}

// validate records which flags were given, and rejects those that would have no effect.
func (o *agentFlags) validate(f *pflag.FlagSet) error {
	if o.isDev == (o.path != "") {
		return usage("use either --config FILE|DIR or --dev")
	}
	if o.isDev && (f.Changed("data-dir") || f.Changed("join")) {
		return usage("--dev runs one member in memory; " +
			"for --data-dir or --join (CLUSTER_DATA_DIR, CLUSTER_JOIN), use --config")
	}
	f.Visit(func(flag *pflag.Flag) { o.given = append(o.given, flag) })
	return nil
}

// Load reads the configuration, applies the flags to it, and validates the result.
func (o *agentFlags) Load() (*config.File, config.Agent, error) {
	f, err := o.read()
	if err != nil {
		return nil, config.Agent{}, fail(exitUsage, seeExample, "%w", err)
	}
	source, hint := cmp.Or(o.path, "--dev"), seeExample
	if applied := o.override(f); len(applied) > 0 {
		source += " with " + strings.Join(applied, " ")
		hint = "correct the flag or the file; for all settings, see: " + seeExample
	}
	a, err := f.Agent()
	if err != nil {
		return nil, a, fail(exitUsage, hint, "%s: %w", source, err)
	}
	if o.isDev {
		a.Node.Dev = true
		a.Node.Raft.Heartbeat = 0 // Dev has its own defaults for these two
		a.Node.Replicas = 0
	}
	return f, a, nil
}

// read returns the configuration file or, with --dev, the settings of a single member in memory.
func (o *agentFlags) read() (*config.File, error) {
	if !o.isDev {
		return config.Read(o.path)
	}
	f := config.Default()
	f.NodeID = "dev"
	f.DataDir = ""
	f.Store.Backend = chainmail.StoreMemory
	f.BindAddr = "127.0.0.1"
	f.Membership.LeaveOnTerminate = "false"
	return f, nil
}

// override writes the given flags into f, and returns them as "--name=value".
func (o *agentFlags) override(f *config.File) (applied []string) {
	for _, flag := range o.given {
		switch flag.Name {
		case "node-id":
			f.NodeID = o.nodeID
		case "data-dir":
			f.DataDir = o.dataDir
		case "http-port":
			f.Ports.HTTP = o.httpPort
		case "cluster-port":
			f.Ports.Cluster = o.clusterPort
		case "public-addr":
			f.PublicAddr = o.publicAddr
		case "join":
			f.Server.RetryJoin = o.join
		default:
			continue
		}
		applied = append(applied, fmt.Sprintf("--%s=%s", flag.Name, flag.Value))
	}
	return applied
}

// readConfig reads and validates a configuration file or directory.
func readConfig(path string) (*config.File, config.Agent, error) {
	return (&agentFlags{path: path}).Load()
}

// seeExample is the hint for configuration errors: the command that prints every setting with its
// default.
const seeExample = "cluster config example"
