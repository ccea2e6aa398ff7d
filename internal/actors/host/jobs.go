package host

import (
	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/rpc"
)

// The actor type of package actor/cron, and its method that creates a job.
const (
	CronType      = "cron"
	CronSetMethod = "set"
)

// JobTarget returns the method that the cron job in q will call. ok is false if q sets no job.
// Whoever sets a job needs the permission for that method too. The check goes by names, because the
// member that authorizes a call may not have the type.
func JobTarget(q *protocol.Request) (target rpc.Message, ok bool) {
	if q.Key.Type != CronType || q.Method != CronSetMethod {
		return target, false
	}
	var job struct { // a part of cron.Job
		Type   string `json:"type"`
		Key    string `json:"key"`
		Method string `json:"method"`
	}
	err := codec.CBOR.Unmarshal(q.Body, &job) // if this fails, so does the handler
	return rpc.Message(job), err == nil && job.Type != ""
}
