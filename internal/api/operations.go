package api

import (
	"reflect"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/topic"
)

// operation describes the parameters and bodies of an HTTP route. It is used to generate the
// OpenAPI document and to validate query parameters.
type operation struct {
	name, summary   string
	query, headers  []parameter
	message, answer reflect.Type // request and response bodies; nil message: no body; nil answer: text
	status          int          // HTTP status on success; 0: 200
	media           string       // media type of the response; "": JSON, or plain text
	actions         []string     // path suffixes, as in {id}:pause; each replaces %s in summary
}

// parameter describes a path parameter, query parameter or header of a request.
type parameter struct {
	name, kind, about string
	required          bool
}

const indexAbout = "Answer when the index is above this one. Send the " + indexHeader + " of your last answer."

// Descriptions of the query parameters that several routes share, for the OpenAPI document and for
// validation.
var (
	timeoutParameter = parameter{"timeout", "string",
		"How long the member tries, for example 1.5s. The default is 5s, and the most is 5m.", false}
	streamTimeout = parameter{"timeout", "string",
		"How long the whole stream may take, for example 10m. The default is no limit.", false}
	fromParameter = parameter{"from", "string",
		"Continue after the change with this token. Browsers send it as Last-Event-ID.", false}
	typeParameter   = parameter{"type", "string", "The actor type.", true}
	afterParameter  = parameter{"after", "string", "Only keys after this one.", false}
	prefixParameter = parameter{"prefix", "string", "Only keys that begin with this.", false}

	timeoutOnly = []parameter{timeoutParameter}
	blocking    = []parameter{{"index", "integer", indexAbout, false},
		{"wait", "string", "How long to wait for that, for example 30s. The default is 5s, and the most is 5m.", false}}
)

var (
	idHeaders = []parameter{{idHeader, "string", "A unique key for this request, of up to 128 bytes. " +
		"The request then takes effect at most once, and a repeat returns the first outcome.", false}}
	ttlParameter = parameter{"ttl", "string", "The value expires after this time, for example 30m. The default is never.", false}
)

// operations describes each route, keyed by pattern, for the OpenAPI document and for validating
// queries. The routes that call actors have only their parameters here; addCalls describes them
// from the methods of the actor types.
var operations = map[string]operation{
	"POST /v1/actors/{type}/{key}/{method}": {query: []parameter{timeoutParameter, ttlParameter}},
	"GET /v1/actors/{type}/{key}/{method}":  {query: timeoutOnly},

	"GET /livez": {name: "livez", summary: "Check that the member has not failed"},
	"GET /readyz": {name: "readyz", summary: "Check that the member is ready; 503 with the reasons if not",
		query: []parameter{{"verbose", "string", "List all checks.", false}}},
	"GET /metrics":         {name: "metrics", summary: "Metrics in the text format of Prometheus"},
	"GET /ui/":             {name: "ui", summary: "The console, a page for browsers", media: "text/html"},
	"GET /v1/openapi.json": {name: "openapi", summary: "This document", answer: reflect.TypeFor[map[string]any]()},
	"GET /v1/status": {name: "status", summary: "Overview of the cluster, as this member sees it",
		answer: reflect.TypeFor[Status](), query: []parameter{{"current", "boolean", "First catch up with the leader.", false},
			timeoutParameter}},
	"GET /v1/overview": {name: "overview",
		summary: "What the members are doing: their load, busy keys, keys that wait, the running change and events. " +
			"It is at most a second old.", answer: reflect.TypeFor[Overview]()},
	"GET /v1/members": {name: "members", summary: "Status of each member", answer: reflect.TypeFor[[]admin.MemberStatus]()},
	"GET /v1/placement": {name: "placement", summary: "Who the members are, and which of them hold keys", query: blocking,
		answer: reflect.TypeFor[membership.Placement]()},
	"GET /v1/operator/raft": {name: "raft", summary: "State of the replicated log at this member",
		answer: reflect.TypeFor[coordinator.Status]()},
	"GET /v1/events": {name: "events",
		summary: "What happened in the cluster, as server-sent events; the data of each is an Event in JSON",
		media:   "text/event-stream", query: []parameter{{"after", "integer", "Only events with a larger seq.", false},
			{"follow", "boolean", "false: end after the stored events.", false}}},
	"POST /v1/bootstrap": {name: "bootstrap", summary: "Form a cluster", query: timeoutOnly,
		message: reflect.TypeFor[BootstrapRequest](), answer: reflect.TypeFor[struct{}]()},
	"POST /v1/join": {name: "join", summary: "Join a cluster", query: timeoutOnly, message: reflect.TypeFor[JoinRequest](),
		answer: reflect.TypeFor[struct{}]()},
	"POST /v1/leave": {name: "leave", summary: "Leave the cluster and stop", answer: reflect.TypeFor[Leaving](), status: 202,
		query: []parameter{{"drop_pinned", "boolean", "Give up the pinned keys of the member.", false}}},
	"PUT /v1/limits": {name: "limits", summary: "Change the cluster's limits; fields that are left out stay",
		query: timeoutOnly, message: reflect.TypeFor[membership.Limits](), answer: reflect.TypeFor[membership.Limits]()},
	"GET /v1/upgrade": {name: "upgrade", summary: "The version of the cluster, and what prevents a newer one",
		query: timeoutOnly, answer: reflect.TypeFor[membership.UpgradeStatus]()},
	"POST /v1/upgrade:finalize": {name: "finalizeUpgrade",
		summary: "Raise the version of the cluster; no older program can be started afterwards",
		query: []parameter{{"type", "string", "Finish the rollout of this actor type's newest schema version instead.", false},
			timeoutParameter}, answer: reflect.TypeFor[membership.UpgradeStatus]()},
	"GET /v1/ring/locate": {name: "locate", summary: "Where a key is", answer: reflect.TypeFor[admin.Location](),
		query: []parameter{typeParameter, {"key", "string", "The key.", true}}},
	"GET /v1/changes": {name: "changes", summary: "The running change, then ended ones", query: blocking,
		answer: reflect.TypeFor[ChangeList]()},
	"POST /v1/changes:plan": {name: "plan", summary: "What a change would do", query: timeoutOnly,
		message: reflect.TypeFor[admin.ChangeRequest](), answer: reflect.TypeFor[admin.ChangePlan]()},
	"POST /v1/changes": {name: "change", query: timeoutOnly, headers: idHeaders,
		summary: "Start a change; members names the whole ring instead of add and remove, and is safe to repeat",
		message: reflect.TypeFor[admin.ChangeRequest](), answer: reflect.TypeFor[membership.Change](), status: 202},
	"GET /v1/changes/{id}": {name: "progress", summary: "Progress of a change; the id running is the running one",
		query: append([]parameter{timeoutParameter}, blocking...), answer: reflect.TypeFor[admin.ChangeProgress]()},
	"POST /v1/changes/{id}": {summary: "Tell a change to %s; the id running is the running one", query: timeoutOnly,
		answer: reflect.TypeFor[membership.Change](), actions: []string{"pause", "resume", "abort"}},
	"POST /v1/operator/losses:plan": {name: "planLoss", summary: "What would be lost if members never came back",
		query: timeoutOnly, message: reflect.TypeFor[admin.LossRequest](), answer: reflect.TypeFor[admin.LossPlan]()},
	"POST /v1/operator/losses": {name: "declareLost", summary: "Give up the copies of members that never come back",
		query: timeoutOnly, message: reflect.TypeFor[admin.LossRequest](), answer: reflect.TypeFor[membership.Loss]()},
	"POST /v1/operator/recovery:plan": {name: "planRecovery",
		summary: "What it would mean to form the log again without the voters that do not answer", query: timeoutOnly,
		answer: reflect.TypeFor[admin.RecoveryPlan]()},
	"POST /v1/operator/recovery": {name: "recover", summary: "Form the log again from the members that are left",
		query: timeoutOnly, message: reflect.TypeFor[admin.RecoveryRequest](), answer: reflect.TypeFor[membership.Recovery]()},
	"GET /v1/copies/{type}/{key...}": {name: "explain", summary: "The copies of a key, and what it waits for",
		answer: reflect.TypeFor[[]admin.Explanation]()},
	"GET /v1/watch/{type}/{key...}": {name: "watch", media: "text/event-stream", answer: reflect.TypeFor[Watched](),
		summary: "The state of a key now and after each change, as server-sent events. The data of each is JSON. " +
			"The last one has the type problem.", query: []parameter{fromParameter}},
	"GET /v1/watch/{type}": {name: "watchAll", media: "text/event-stream", answer: reflect.TypeFor[Watched](),
		summary: "The current state of all keys with a prefix, as server-sent events. States in between may be skipped. " +
			"An event of the type progress follows the existing keys.",
		query: []parameter{prefixParameter}},
	"GET /v1/indexes": {name: "indexes", summary: "The secondary indexes, and how far they are built", query: timeoutOnly,
		answer: reflect.TypeFor[[]admin.IndexStatus]()},
	"POST /v1/indexes:drop": {name: "dropIndex", summary: "Stop enforcing a unique index that some members lack",
		query: []parameter{{"type", "string", "The actor type.", true}, {"index", "string", "The unique index.", true},
			timeoutParameter}, answer: reflect.TypeFor[struct{}]()},
	"GET /v1/indexes/{type}/{index}": {name: "find", summary: "Keys by their values in an index", answer: reflect.TypeFor[HitPage](),
		query: []parameter{{"value", "string", "Only keys with this value.", false},
			{"from", "string", "Without value: the lowest value.", false}, {"to", "string", "Without value: the highest value.", false},
			{"backward", "boolean", "Begin with the highest value.", false},
			{"count", "boolean", "Only count the hits.", false}, {"after", "string", "The field next of the previous page.", false},
			{"limit", "integer", "How many hits; the default is 100, and the most is 1000.", false}, timeoutParameter}},
	"GET /v1/topics": {name: "topics", summary: "The topics, with their offsets and subscribers", query: timeoutOnly,
		answer: reflect.TypeFor[[]TopicStatus]()},
	"GET /v1/topics/{type}/describe": {name: "describeTopic", summary: "The offsets and subscribers of a topic", query: timeoutOnly,
		answer: reflect.TypeFor[topic.Info]()},
	"GET /v1/topics/{type}/read": {name: "readTopic", media: "text/event-stream", answer: reflect.TypeFor[TopicEvent](),
		summary: "The events of a topic, as server-sent events. The ID of each has the offsets at which to resume.",
		query: []parameter{{"from", "string", "oldest, end, or the offsets of some partitions, as in 0:17,1:4. " +
			"The default is oldest, and end for backward. Browsers send it as Last-Event-ID.", false},
			{"backward", "boolean", "Send the events before the offsets, latest first, and then one of the type end.", false}}},
	"POST /v1/topics/{type}/publish": {name: "publish", summary: "Append events to a topic", query: timeoutOnly, headers: idHeaders,
		message: reflect.TypeFor[[]TopicRecord](), answer: reflect.TypeFor[struct{}]()},
	"POST /v1/topics/{type}/subscribe": {name: "subscribe", summary: "Subscribe an actor to a topic, or set its offsets",
		query: timeoutOnly, message: reflect.TypeFor[Subscription](), answer: reflect.TypeFor[struct{}]()},
	"POST /v1/topics/{type}/unsubscribe": {name: "unsubscribe", summary: "End a subscription", query: timeoutOnly,
		message: reflect.TypeFor[topic.Subscriber](), answer: reflect.TypeFor[struct{}]()},
	"GET /v1/snapshot": {name: "save",
		summary: "Keys of a type in their order with all that they hold, as a part of a snapshot",
		answer:  reflect.TypeFor[SnapshotPart](), query: []parameter{typeParameter, afterParameter, timeoutParameter,
			{"snapshot", "integer", "The answer of snapshot:begin. Without it, keys may disagree on durable messages.", false}}},
	"POST /v1/snapshot:begin": {name: "beginSnapshot", summary: "Begin a snapshot", query: timeoutOnly,
		answer: reflect.TypeFor[SnapshotRef]()},
	"POST /v1/snapshot:end": {name: "endSnapshot", summary: "End a snapshot, and free what keys keep for it", query: timeoutOnly,
		message: reflect.TypeFor[SnapshotRef](), answer: reflect.TypeFor[struct{}]()},
	"GET /v1/messages": {name: "messages", summary: "The first message of each queue and why it waits, or the dead letters",
		answer: reflect.TypeFor[admin.MessagePage](), query: []parameter{{"dead", "boolean", "List dead letters.", false},
			{"type", "string", "Only senders of this type.", false},
			{"key", "string", "With type: only this sender, and also its delayed messages and reminders.", false},
			{"after", "string", "The field next of the previous page.", false},
			{"limit", "integer", "How many senders; the default is 100, and the most is 1000.", false}, timeoutParameter}},
	"POST /v1/messages:retry": {name: "retryMessage", summary: "Send a dead letter again", query: timeoutOnly,
		message: reflect.TypeFor[MessageRef](), answer: reflect.TypeFor[struct{}]()},
	"POST /v1/messages:discard": {name: "discardMessages", summary: "Delete a dead letter, or all messages that wait for a receiver",
		query: timeoutOnly, message: reflect.TypeFor[MessageRef](), answer: reflect.TypeFor[struct{}]()},
	"POST /v1/messages:pause": {name: "pauseMessages", summary: "Stop delivering durable messages", query: timeoutOnly,
		answer: reflect.TypeFor[struct{}]()},
	"POST /v1/messages:resume": {name: "resumeMessages", summary: "Deliver durable messages again", query: timeoutOnly,
		answer: reflect.TypeFor[struct{}]()},
	"GET /v1/workflows": {name: "runs", summary: "Runs of workflows, and what they wait for", answer: reflect.TypeFor[RunPage](),
		query: []parameter{{"workflow", "string", "Only runs of this workflow.", false},
			{"status", "string", "Only runs with these statuses, separated by commas.", false}, prefixParameter,
			{"after", "string", "The field next of the previous page.", false},
			{"limit", "integer", "How many runs; the default is 100, and the most is 1000.", false}, timeoutParameter}},
	"POST /v1/snapshot": {name: "restore", summary: "Give keys the states that they have in a part of a snapshot",
		query: timeoutOnly, message: reflect.TypeFor[RestoreRequest](),
		answer: reflect.TypeFor[Restored]()},
	"GET /v1/types": {name: "types", summary: "The methods of the actor types that this member knows",
		answer: reflect.TypeFor[[]TypeMethod]()},
	"GET /v1/actors": {name: "list", summary: "Keys of a type in their order, with their states. None is missing in between",
		answer: reflect.TypeFor[Page](), query: []parameter{typeParameter,
			{"member", "string", "Only keys that this member owns.", false}, prefixParameter, afterParameter,
			{"limit", "integer", "How many keys; the default is 100, and the most is 1000.", false}, timeoutParameter}},
}
