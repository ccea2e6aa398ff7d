// Package cron is a ready-made actor type for schedules of the whole cluster. Each key is a job, which
// sends one durable message for each tick, however many members there are. For a schedule that belongs to
// one of your own keys, use actor.Cron.
//
// Add [Type] to Config.Types. Every member may then call [Schedule] when it starts:
//
//	err := cron.Schedule(ctx, node, "weekly", "0 7 * * MON", "Europe/Oslo", SendReport, "sales", actor.None{})
//
// Failed ticks with the same message share one dead letter.
//
// A client or a caller of the HTTP API can set a job only for a method that it may call itself. The
// job stays if that permission is revoked. Only the program's own code and operators can set or run
// a job for a private method.
package cron

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"chainmail/actor"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/rpc"
)

// Job is a schedule, and the message to send for each of its ticks.
type Job struct {
	Expression string `json:"expression"`     // as for actor.Cron
	Zone       string `json:"zone,omitempty"` // as for actor.Cron

	Type   string `json:"type"`
	Key    string `json:"key"`
	Method string `json:"method"`
	// Message is the message as JSON, for callers that are not Go programs. It may be left out
	// if there is a Body, or if the method takes actor.None. Whoever may read the job sees Message,
	// but not Body.
	Message json.RawMessage `json:"message,omitempty"`
	Body    []byte          `json:"body,omitempty"` // the message in the codec of Type
	// StartsRun is set for you if Method starts a workflow. Each tick then has a run of its own, whose
	// ID is Key, a slash, and the time of the tick in UTC: "nightly/2027-01-02T00:00:00Z".
	StartsRun bool `json:"starts_run,omitempty"`
}

// State is the stored state of a cron job: its definition, and how many messages it has sent.
type State struct {
	Job Job `page:"Job"` // without its Body
	// Body is that of the job. It may have fields that JSON hides, so watches and listings omit it.
	Body []byte `json:"-" page:"@hidden:body"`
	Runs uint64 `page:"Runs"` // messages sent
	// IsExternal is true unless the program or an operator has set the job. It calls no private method then.
	IsExternal bool `page:"IsExternal"`
}

var (
	// Type is the actor type "cron".
	Type = actor.NewType(host.CronType, actor.Options[State]{})
	// Set creates or replaces a job, and answers with the time of its next tick. Setting the same job again
	// changes nothing. It fails with rpc.ErrRejected if a field is wrong.
	Set = actor.Handle(Type, host.CronSetMethod, set)
	// Run sends the message of a job now. It fails with rpc.ErrNotFound if there is no such job.
	Run = actor.Handle(Type, "run", run)
	// Delete removes a job. Messages that it has sent are still delivered.
	Delete = actor.Handle(Type, "delete", func(ctx context.Context, _ *State, _ actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, nil
	})
)

// Schedule creates or replaces the named cluster-wide job, which sends req to the method m of a
// key at each time that the cron expression matches in the time zone. If m is the Starter of a
// workflow, each tick starts a run; see Job.StartsRun. Runs may overlap.
func Schedule[Req, Resp any](ctx context.Context, a actor.Asker, name, expression, zone string,
	m *actor.Method[Req, Resp], key string, req Req) error {
	r, err := m.Request(key, req)
	if err != nil {
		return err
	}
	j := Job{Expression: expression, Zone: zone, Type: r.Type, Key: key, Method: r.Method,
		Body: calls.Sendable(calls.Of(a).Placement(), r.Type, r.Body), StartsRun: host.MethodOf(m).StartsRun()}
	if len(j.Body) == 0 { // a zero message of Protobuf, which would count as missing
		j.Message, err = codec.MarshalJSON(&req)
		if err != nil {
			return err
		}
	}
	_, err = Set.Ask(ctx, a, name, j)
	return err
}

// call returns the message for the tick at the given time.
func (j *Job) call(tick time.Time) (calls.Call, error) {
	key := j.Key
	if j.StartsRun {
		key += "/" + tick.UTC().Format(time.RFC3339Nano)
	}
	return calls.FromRequest(&rpc.Request{Type: j.Type, Key: key, Method: j.Method, Body: j.Body})
}

// encodeMessage returns the job's message in the codec of its receiver. Message and Body may be
// given together if they agree.
func (j *Job) encodeMessage(t *host.Turn) ([]byte, error) {
	if len(j.Body) > 0 && len(j.Message) == 0 {
		return j.Body, nil
	}
	body, err := t.EncodeJSON(j.Type, j.Method, j.Message)
	if err != nil || len(j.Body) == 0 {
		return body, err
	}
	if !bytes.Equal(codec.WithoutAnnotation(body), codec.WithoutAnnotation(j.Body)) {
		return nil, fmt.Errorf("%w: the message and the body of the job differ; give only one", rpc.ErrRejected)
	}
	return j.Body, nil
}

func set(ctx context.Context, s *State, j Job) (next time.Time, err error) {
	t := host.Current(ctx)
	if j.Type == host.CronType && j.Method == host.CronSetMethod { // nobody would authorize the inner job
		return next, fmt.Errorf("%w: a job cannot set another job; set that one directly", rpc.ErrRejected)
	}
	j.Body, err = j.encodeMessage(t)
	if err != nil {
		return next, err
	}
	// The caller's value counts too, because this member may not have the workflow.
	j.StartsRun = j.StartsRun || t.StartsRun(j.Type, j.Method)
	if j.StartsRun && j.Method != host.StartMethod {
		return next, fmt.Errorf(`%w: method %s does not start a run; remove "starts_run"`, rpc.ErrRejected, j.Method)
	}
	// An invalid message is refused now. Otherwise each tick would fail, and no caller would know.
	c, err := j.call(t.Now())
	if err == nil {
		c.IsExternal = t.IsExternal()
		err = t.ValidateMessage(&c)
	}
	if err == nil {
		err = actor.Cron(ctx, "tick", j.Expression, j.Zone, Run, actor.None{})
	}
	if err != nil {
		return next, err
	}
	s.Body = calls.Sendable(calls.Of(t.Node()).Placement(), j.Type, j.Body)
	s.Job = j
	// Watches and listings show s.Job, and the body may have fields that JSON hides.
	s.Job.Body = nil
	s.IsExternal = t.IsExternal()
	return host.NextTick(j.Expression, j.Zone, t.Now())
}

func run(ctx context.Context, s *State, _ actor.None) (none actor.None, err error) {
	if s.Job.Expression == "" {
		return none, rpc.ErrNotFound
	}
	j := s.Job
	j.Body = s.Body
	c, err := j.call(host.Current(ctx).PlannedTime("tick"))
	if err != nil {
		return none, err
	}
	c.IsExternal = s.IsExternal || host.Current(ctx).IsExternal()
	s.Runs++
	return none, host.Send(ctx, c, host.SendOptions{Tag: "tick"}) // so that equal dead letters do not fill the outbox
}
