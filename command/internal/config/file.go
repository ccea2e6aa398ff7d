// Package config reads the configuration of an agent from an HCL file, or from the HCL files of a
// directory. An unknown key or a value of the wrong kind is an error with file and line. Settings
// that contradict each other are refused with the reason.
package config

import (
	"chainmail"
	"chainmail/transport"
)

// File is the content of a configuration file. Durations and sizes are still strings; File.Agent
// parses them.
type File struct {
	NodeID         string `hcl:"node_id,optional" doc:"default: data_dir/node-id, created once"`
	ClusterName    string `hcl:"cluster_name,optional" doc:"members with another cluster name are refused"`
	ClusterKeyFile string `hcl:"cluster_key_file,optional" doc:"a secret of at least 32 characters, the same on every member; keeps strangers out where tls is not used, see docs/reference.md"`
	DataDir        string `hcl:"data_dir,optional"`
	LogLevel       string `hcl:"log_level,optional" doc:"trace, debug, info, warn, error or off"`
	LogJSON        bool   `hcl:"log_json,optional"`
	BindAddr       string `hcl:"bind_addr,optional" doc:"default: 0.0.0.0 with tls or mode = \"insecure\", else 127.0.0.1; HTTP binds to loopback unless tls or acl is set"`
	Advertise      string `hcl:"advertise,optional" doc:"host name or IP that others dial; default: bind_addr, or the host name if that is 0.0.0.0"`
	Zone           string `hcl:"zone,optional" doc:"replicas prefer distinct zones"`
	Weight         int    `hcl:"weight,optional" doc:"a member with weight 2 gets twice as many keys"`

	Ports      *Ports      `hcl:"ports,block"`
	Server     *Server     `hcl:"server,block"`
	Raft       *Raft       `hcl:"raft,block"`
	Ring       *Ring       `hcl:"ring,block" doc:"used only when the cluster is formed; later, the cluster's own settings count"`
	Membership *Membership `hcl:"membership,block"`
	Transfer   *Transfer   `hcl:"transfer,block" doc:"used when the cluster is formed; SIGHUP applies this block to all members"`
	Store      *Store      `hcl:"store,block"`
	TLS        *TLS        `hcl:"tls,block" doc:"needed on all addresses except loopback; created by: cluster tls ca, cluster tls cert; files are read again at each handshake"`
	ACL        *ACL        `hcl:"acl,block"`
	Telemetry  *Telemetry  `hcl:"telemetry,block"`
	Limits     *Limits     `hcl:"limits,block"`
}

// Ports are the two ports of an agent. 0 selects a free port.
type Ports struct {
	HTTP    int `hcl:"http,optional"`
	Cluster int `hcl:"cluster,optional"`
}

// Server configures how the agent finds its cluster.
type Server struct {
	BootstrapExpect int      `hcl:"bootstrap_expect,optional" doc:"form the cluster when this many members see each other; an odd number; 0: never"`
	RetryJoin       []string `hcl:"retry_join,optional" doc:"cluster ports of other members: host:port, dns:NAME:PORT for all addresses of a name, or srv:NAME"`
	RetryInterval   string   `hcl:"retry_interval,optional"`
	NonVoter        bool     `hcl:"non_voter,optional" doc:"never gets a vote in Raft"`
}

// Raft configures Raft's snapshots, log retention and timeouts.
type Raft struct {
	SnapshotThreshold     uint64   `hcl:"snapshot_threshold,optional" doc:"log entries between two snapshots"`
	TrailingLogs          uint64   `hcl:"trailing_logs,optional" doc:"log entries kept after a snapshot; at least snapshot_threshold"`
	SkipEntries           []uint64 `hcl:"skip_entries,optional" doc:"indexes of log entries to skip; must be the same on all members, see docs/reference.md"`
	PerformanceMultiplier float64  `hcl:"performance_multiplier,optional" doc:"the heartbeat and election timeouts are 2 s times this; 0.05 to 10"`
}

// Ring configures the ring of a new cluster.
type Ring struct {
	VNodes   int `hcl:"vnodes,optional" doc:"tokens of a member with weight 1"`
	Replicas int `hcl:"replicas,optional"`
}

// Membership configures failure detection, the number of Raft voters, and leaving the cluster.
type Membership struct {
	DownAfter        string `hcl:"down_after,optional" doc:"after this time, other members take over the keys of a silent member; if its process has died, they do so sooner"`
	RemoveDownAfter  string `hcl:"remove_down_after,optional" doc:"after this time, a member that is down is removed from the ring; \"0\": never"`
	MaxVoters        int    `hcl:"max_voters,optional"`
	LeaveOnTerminate string `hcl:"leave_on_terminate,optional" doc:"on SIGTERM, true: leave the cluster; false: hand keys over and stop, for a restart; auto: true only with store.backend memory"`
	LeaveTimeout     string `hcl:"leave_timeout,optional"`
}

// Transfer limits the handoff traffic into one member.
type Transfer struct {
	RateLimit     string `hcl:"rate_limit,optional" doc:"bytes per second, for example 64MiB; \"0\": no limit"`
	MaxConcurrent int    `hcl:"max_concurrent,optional" doc:"requests for copies that one member may have in progress"`
}

// Store configures where copies are kept.
type Store struct {
	Backend string `hcl:"backend,optional" doc:"memory, bbolt (files in data_dir), or postgres"`
	DSN     string `hcl:"dsn,optional" doc:"for postgres: a URL or key=value pairs, with sslmode=verify-full if it is on another machine; keep the password in PGPASSFILE instead"`
}

// TLS configures certificates.
type TLS struct {
	Mode        string `hcl:"mode,optional" doc:"\"insecure\" allows plain TCP on all addresses; then everybody who can connect can read and change everything"`
	CAFile      string `hcl:"ca_file,optional"`
	CertFile    string `hcl:"cert_file,optional"`
	KeyFile     string `hcl:"key_file,optional"`
	RevokedFile string `hcl:"revoked_file,optional" doc:"refused certificates, one for each line: member ID, or serial HEX; read again every 2 s"`
	VerifyRole  bool   `hcl:"verify_role,optional" doc:"certificates of other members need the role member"`
}

// ACL configures who may use the HTTP API, and which host names and origins it accepts.
type ACL struct {
	TokenFile   string   `hcl:"token_file,optional" doc:"who may do what, one on each line: read TOKEN, ask TYPE.METHOD TOKEN, or operate TOKEN; sha256:HASH or certificate:ROLE/ID can stand for TOKEN, see docs/reference.md; read again when it changes"`
	PlainTokens bool     `hcl:"plain_tokens,optional" doc:"allow tokens without tls on all addresses; then everybody who can read the traffic can use them"`
	Hosts       []string `hcl:"hosts,optional" doc:"additional names that callers use for the API, without ports"`
	Origins     []string `hcl:"origins,optional" doc:"web pages that may use the API, for example https://name:port"`
}

// Telemetry configures metrics.
type Telemetry struct {
	Prometheus bool `hcl:"prometheus,optional" doc:"serve /metrics"`
}

// Limits bounds the memory, connections and work that clients and other members can demand of an
// agent.
type Limits struct {
	MaxMessage     string `hcl:"max_message,optional" doc:"largest message, and largest state of a key; at most 8 MiB less 64 KiB"`
	QueuedMessages int    `hcl:"queued_messages,optional" doc:"messages that may wait in a member"`
	QueuedBytes    string `hcl:"queued_bytes,optional" doc:"total size of waiting messages; the bodies of HTTP requests have the same limit of their own"`
	Mailbox        int    `hcl:"mailbox,optional" doc:"messages that may wait for one key"`
	Memory         string `hcl:"memory,optional" doc:"soft limit of the process's memory, for example 2GiB; new calls are refused when 90 % of it are in use; \"0\": GOMEMLIMIT, or no limit"`

	HTTPConnections   int `hcl:"http_connections,optional" doc:"connections to the API; at most a quarter of the file descriptors"`
	Connections       int `hcl:"connections,optional" doc:"connections of other members, each of which opens up to 7"`
	MemberConnections int `hcl:"member_connections,optional" doc:"the same, of one member"`
	PendingHandshakes int `hcl:"pending_handshakes,optional" doc:"connections to the cluster port that have not said who they are"`
	PendingPerAddress int `hcl:"pending_per_address,optional" doc:"the same, from one remote address; raise it if many members share one, for example behind address translation"`

	ClientConnections int    `hcl:"client_connections,optional" doc:"connections of clients to the cluster port"`
	ClientCalls       int    `hcl:"client_calls,optional" doc:"calls of one such connection that are not answered yet"`
	ClientBytes       string `hcl:"client_bytes,optional" doc:"total size of these calls"`

	ActivationRate int `hcl:"activation_rate,optional" doc:"keys that messages of one other member may activate in a second"`
	PrepareRate    int `hcl:"prepare_rate,optional" doc:"how often one other member may take over the same key in a second"`
	Pulls          int `hcl:"pulls,optional" doc:"requests of one other member for copies that may wait, for each shard of the keys"`
	ProposalRate   int `hcl:"proposal_rate,optional" doc:"requests of one other member to the log in a second; 500 may come together"`
}

func defaultLimits() *Limits {
	l := chainmail.DefaultLimits()
	return &Limits{
		MaxMessage: FormatSize(int64(l.State)), QueuedMessages: l.Queued, QueuedBytes: FormatSize(int64(l.QueuedBytes)), Mailbox: l.Mailbox, Memory: "0",
		HTTPConnections: 4096, Connections: l.Connections, MemberConnections: l.MemberConnections, PendingHandshakes: l.PendingHandshakes, PendingPerAddress: l.PendingPerAddress,
		ClientConnections: l.ClientConnections, ClientCalls: l.ClientCalls, ClientBytes: FormatSize(int64(l.ClientBytes)),
		ActivationRate: l.ActivationRate, PrepareRate: l.PrepareRate, Pulls: l.Pulls, ProposalRate: l.ProposalRate,
	}
}

// Default returns the default configuration, which is the result of reading an empty file.
func Default() *File {
	return &File{
		ClusterName: transport.DefaultCluster, DataDir: "/var/lib/cluster", LogLevel: "info", Weight: 1,
		Ports:      &Ports{HTTP: 8620, Cluster: 8621},
		Server:     &Server{RetryJoin: []string{}, RetryInterval: "5s"},
		Raft:       &Raft{SnapshotThreshold: 8192, TrailingLogs: 10240, SkipEntries: []uint64{}, PerformanceMultiplier: 1},
		Ring:       &Ring{VNodes: 256, Replicas: 3},
		Membership: &Membership{DownAfter: "1s", RemoveDownAfter: "5m", MaxVoters: 5, LeaveOnTerminate: "auto", LeaveTimeout: "30s"},
		Transfer:   &Transfer{RateLimit: "0", MaxConcurrent: 16},
		Store:      &Store{Backend: "bbolt"},
		TLS:        &TLS{VerifyRole: true},
		ACL:        &ACL{Hosts: []string{}, Origins: []string{}},
		Telemetry:  &Telemetry{Prometheus: true},
		Limits:     defaultLimits(),
	}
}
