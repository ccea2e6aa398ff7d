// Package config reads the configuration of an agent from an HCL file, or from the HCL files of a
// directory. An unknown key or a value of the wrong kind is an error with file and line. Settings
// that contradict each other are refused with the reason.
package config

import (
	"chainmail"
	"chainmail/internal/view"
	"chainmail/transport"
)

// File is the content of a configuration file. Durations and sizes are still strings; File.Agent
// parses them. keys.txt describes the keys.
type File struct {
	NodeID         string `hcl:"node_id,optional"`
	ClusterName    string `hcl:"cluster_name,optional"`
	ClusterKeyFile string `hcl:"cluster_key_file,optional"`
	DataDir        string `hcl:"data_dir,optional"`
	LogLevel       string `hcl:"log_level,optional"`
	LogJSON        bool   `hcl:"log_json,optional"`
	BindAddr       string `hcl:"bind_addr,optional"`
	Advertise      string `hcl:"advertise,optional"`
	PublicAddr     string `hcl:"public_addr,optional"`
	Zone           string `hcl:"zone,optional"`
	Weight         int    `hcl:"weight,optional"`

	IdempotencyRetention string `hcl:"idempotency_retention,optional"`

	Ports      *Ports      `hcl:"ports,block"`
	Server     *Server     `hcl:"server,block"`
	Raft       *Raft       `hcl:"raft,block"`
	Ring       *Ring       `hcl:"ring,block"`
	Membership *Membership `hcl:"membership,block"`
	Transfer   *Transfer   `hcl:"transfer,block"`
	Store      *Store      `hcl:"store,block"`
	Backup     *Backup     `hcl:"backup,block"`
	TLS        *TLS        `hcl:"tls,block"`
	ACL        *ACL        `hcl:"acl,block"`
	Telemetry  *Telemetry  `hcl:"telemetry,block"`
	Limits     *Limits     `hcl:"limits,block"`
}

// Ports are the ports of an agent's HTTP API and of its cluster traffic. 0 selects a free port.
type Ports struct {
	HTTP    int `hcl:"http,optional"`
	Cluster int `hcl:"cluster,optional"`
}

// Server configures how the agent finds its cluster.
type Server struct {
	BootstrapExpect int      `hcl:"bootstrap_expect,optional"`
	BootstrapFrom   string   `hcl:"bootstrap_from,optional"`
	BootstrapAsOf   string   `hcl:"bootstrap_as_of,optional"`
	RetryJoin       []string `hcl:"retry_join,optional"`
	NonVoter        bool     `hcl:"non_voter,optional"`
}

// Raft configures Raft's timeouts, and the log entries to skip.
type Raft struct {
	SkipEntries           []uint64 `hcl:"skip_entries,optional"`
	PerformanceMultiplier float64  `hcl:"performance_multiplier,optional"`
}

// Ring configures the default number of replicas of a new cluster.
type Ring struct {
	Replicas int `hcl:"replicas,optional"`
}

// Membership configures failure detection, the number of Raft voters, and leaving the cluster.
type Membership struct {
	DownAfter        string `hcl:"down_after,optional"`
	RemoveDownAfter  string `hcl:"remove_down_after,optional"`
	MaxVoters        int    `hcl:"max_voters,optional"`
	LeaveOnTerminate string `hcl:"leave_on_terminate,optional"`
	LeaveTimeout     string `hcl:"leave_timeout,optional"`
}

// Transfer limits the handoff traffic into one member.
type Transfer struct {
	RateLimit  string `hcl:"rate_limit,optional"`
	CPUPercent int    `hcl:"cpu_percent,optional"`
}

// Store configures where copies are kept.
type Store struct {
	Backend string `hcl:"backend,optional"`
	DSN     string `hcl:"dsn,optional"`
}

// Backup configures scheduled backups.
type Backup struct {
	To     string `hcl:"to,optional"`
	Every  string `hcl:"every,optional"`
	Full   string `hcl:"full,optional"`
	Keep   string `hcl:"keep,optional"`
	Verify string `hcl:"verify,optional"`
}

// TLS configures the member's certificate, the CA, and how the certificates of peers are checked.
type TLS struct {
	Mode        string `hcl:"mode,optional"`
	CAFile      string `hcl:"ca_file,optional"`
	CertFile    string `hcl:"cert_file,optional"`
	KeyFile     string `hcl:"key_file,optional"`
	RevokedFile string `hcl:"revoked_file,optional"`
	VerifyRole  bool   `hcl:"verify_role,optional"`
}

// ACL configures who may use the HTTP API, and which host names and origins it accepts.
type ACL struct {
	TokenFile   string   `hcl:"token_file,optional"`
	PlainTokens bool     `hcl:"plain_tokens,optional"`
	Hosts       []string `hcl:"hosts,optional"`
	Origins     []string `hcl:"origins,optional"`
}

// Telemetry configures metrics.
type Telemetry struct {
	Prometheus bool `hcl:"prometheus,optional"`
}

// Limits bounds the memory, connections and work that clients and other members can demand of an
// agent.
type Limits struct {
	MaxMessage     string `hcl:"max_message,optional"`
	QueuedMessages int    `hcl:"queued_messages,optional"`
	QueuedBytes    string `hcl:"queued_bytes,optional"`
	Mailbox        int    `hcl:"mailbox,optional"`
	Memory         string `hcl:"memory,optional"`

	HTTPConnections   int `hcl:"http_connections,optional"`
	PendingPerAddress int `hcl:"pending_per_address,optional"`

	ClientConnections int    `hcl:"client_connections,optional"`
	ClientCalls       int    `hcl:"client_calls,optional"`
	ClientBytes       string `hcl:"client_bytes,optional"`
}

func defaultLimits() *Limits {
	l := chainmail.DefaultLimits()
	return &Limits{
		MaxMessage: FormatSize(int64(l.State)), QueuedMessages: l.Queued, QueuedBytes: FormatSize(int64(l.QueuedBytes)),
		Mailbox: l.Mailbox, Memory: "0",
		HTTPConnections: 4096, PendingPerAddress: l.PendingPerAddress,
		ClientConnections: l.ClientConnections, ClientCalls: l.ClientCalls, ClientBytes: FormatSize(int64(l.ClientBytes)),
	}
}

// Default returns the default configuration, which is the result of reading an empty file.
func Default() *File {
	return &File{
		ClusterName: transport.DefaultCluster, DataDir: "/var/lib/cluster", LogLevel: "info", Weight: 1, IdempotencyRetention: "24h",
		Ports:      &Ports{HTTP: 8620, Cluster: 8621},
		Server:     &Server{RetryJoin: []string{}},
		Raft:       &Raft{SkipEntries: []uint64{}, PerformanceMultiplier: 1},
		Ring:       &Ring{Replicas: 3},
		Membership: &Membership{DownAfter: "1s", RemoveDownAfter: "5m", MaxVoters: 5, LeaveOnTerminate: "auto", LeaveTimeout: "0"},
		Transfer:   &Transfer{RateLimit: "0", CPUPercent: view.DefaultCPUPercent},
		Store:      &Store{Backend: "pebble"},
		Backup:     &Backup{Every: "15m", Full: "24h", Keep: "30d", Verify: "0"},
		TLS:        &TLS{VerifyRole: true},
		ACL:        &ACL{Hosts: []string{}, Origins: []string{}},
		Telemetry:  &Telemetry{Prometheus: true},
		Limits:     defaultLimits(),
	}
}
