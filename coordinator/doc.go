// Package coordinator manages cluster membership. It replicates the placement of package
// membership with Raft (hashicorp/raft). Every member follows the Raft log, as a voter or as a
// non-voter.
//
// Any member accepts commands and forwards them to the leader. Each command is idempotent or names
// the version that it was proposed for, so a command whose outcome is unknown is simply retried.
//
// The leader also drives changes forward. It advances steps that are ready, marks members down,
// removes dead members, and reconciles Raft's configuration with the placement, one server at a
// time. This needs no durable state besides the placement, so the next leader continues where the
// last one stopped.
//
// Reads and writes of actors never pass through this package.
//
// Begin with coordinator.go, and then read lead.go. The state machine is in membership/.
//
//	Raft and its workarounds
//	  raft.go, fsm.go, propose.go     start Raft, apply its entries, and propose commands
//	  internal/raftstore/, logger.go  the Raft log on disk; the logger for Raft
//	  command/                        the encoding of entries
//	  rpcfilter.go, authorize.go,     keep out RPCs that would crash Raft or undo a vote
//	  validate.go, gate.go
//	  election.go, redial.go,         quick elections, and peers that are down or have moved
//	  addresses.go, noleader.go
//	  fetch.go                        gets a placement sooner than Raft delivers it
//	  digest.go                       detects members whose placements differ
//	  requests.go, ratelimit.go       requests between members, and who may make them
//	Forming and joining
//	  seeds.go, discovery.go          find the other members
//	  bootstrap.go, founders.go,      form a cluster, or join one
//	  reservation.go
//	  identity.go, idrequest.go,      decide whether a process may run as its member
//	  verdict.go, register.go
//	The leader's duties
//	  lead.go, reports.go             advance the steps of a change
//	  health.go, heal.go              mark members down, remove dead ones, and put them back
//	  votes.go, zones.go, servers.go  choose the voters
//	  depart.go, archive.go           let a member leave
//	Operators' requests
//	  submit.go, setting.go           changes of members and of settings
//	  follow.go                       waits for the goal of a change, and follows the placement
//	  steer.go                        cordons, and the owners of single keys
//	  plan.go, estimate.go,           what a change would do, and how long it would take
//	  duration.go, observe.go
//	Recovery
//	  loss.go                         declares the copies of members lost
//	  recover.go, minversion.go       makes a new Raft log after a majority of the voters is lost
//
// Applications submit changes through chainmail.Coordinator, which is the stable part of this API.
//
// The Go names in this package may change with every version.
package coordinator
