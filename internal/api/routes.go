package api

import (
	"encoding/json"
	"net/http"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
)

// This file declares all routes. To add one, declare it here, write its handler, and run
// make reference.

// The tags that group the routes in the OpenAPI document. Each actor type has one more.
var (
	callsTag     = tag{"Calls", "Call the methods of actors."}
	keysTag      = tag{"Keys", "List, read, watch and delete the keys of any actor type."}
	indexesTag   = tag{"Indexes", "Secondary indexes."}
	workflowsTag = tag{"Workflows", "The runs of all workflows. The methods of a run are those of an actor."}
	topicsTag    = tag{"Topics", "Publish, read and subscribe."}
	messagesTag  = tag{"Messages", "Durable messages that wait, and dead letters."}
	statusTag    = tag{"Status", "Probes, metrics, and the state of the cluster."}
	changesTag   = tag{"Membership", "Form a cluster, and change its members."}
	loadTag      = tag{"Load", "See which member is hot or full, and choose the owners of keys."}
	upgradesTag  = tag{"Upgrades", "The versions of the cluster and of actor types."}
	snapshotsTag = tag{"Snapshots", "Backup and restore."}
	recoveryTag  = tag{"Recovery", "Continue after the loss of copies, or of the Raft quorum."}
)

const indexAbout = "Answer when the index is above this one. Send the " + indexHeader + " of your last answer."

// Descriptions of the query parameters that several routes share, for the OpenAPI document and for
// validation.
var (
	timeoutParameter = optional("timeout", "string",
		"How long the member tries, for example 1.5s. The default is 5s, and the maximum is 5m.")
	currentParameter = optional("current", "boolean", "First catch up with the leader.")
	seenParameter    = optional("seen_revision", "integer", "The revision of the current placement before the first attempt. "+
		"The request is refused if its setting has changed since, so that a delayed attempt cannot undo a later request.")
	typeParameter    = required("type", "string", "The actor type.")
	memberParameter  = required("member", "string", "The ID of the member.")
	afterParameter   = optional("after", "string", "Only keys after this one.")
	prefixParameter  = optional("prefix", "string", "Only keys with this prefix.")
	entriesParameter = optional("entries", "boolean", "false: leave out the entries of maps, lists and blobs.")
	logParameter     = optional("field", "string", "The log, if the type has several.")
	lastParameter    = optional("last", "integer",
		"Without a valid cursor: begin this many entries before the end, instead of at the oldest.")

	timeoutOnly    = []parameter{timeoutParameter}
	findParameters = []parameter{
		optional("value", "string", "Only keys with this value."),
		optional("from", "string", `Without "value": the lowest value.`),
		optional("to", "string", `Without "value": the highest value.`),
		optional("backward", "boolean", "Begin with the highest value."),
		optional("count", "boolean", "Only count the hits."),
		optional("after", "string", `The "next" value of the previous page.`),
		optional("limit", "integer", "How many hits; the default is 100, and the maximum is 1000."),
		entriesParameter,
		timeoutParameter,
	}
	blockingParameters = []parameter{optional("index", "integer", indexAbout),
		optional("wait", "string",
			"How long to wait for that, for example 30s. The default is 5s, and the maximum is 5m, "+
				"or 45s through a proxy.")}
)

var (
	idHeaders = []parameter{optional(idHeader, "string", "A unique key for this request, of up to 128 bytes. "+
		"The request then takes effect at most once, and a repeat returns the first outcome.")}
	ttlParameter = optional("ttl", "string",
		"The value expires after this time, for example 30m. The default is never.")
)

// Probes, metrics and documents.
var (
	Livez = rawRoute[NoBody, NoBody]((*clusterHandlers).livez, route{
		pattern: "GET /livez", name: "livez", right: Open, tag: statusTag,
		summary: "Check that the member has not failed",
	})
	_ = rawRoute[NoBody, NoBody]((*clusterHandlers).readyz, route{
		pattern: "GET /readyz", name: "readyz", right: Open, tag: statusTag,
		summary: "Check that the member is ready; 503 with the reasons if not",
		query:   []parameter{optional("verbose", "string", "List all checks.")},
	})
	_ = rawRoute[NoBody, NoBody]((*clusterHandlers).metrics, route{
		pattern: "GET /metrics", name: "getMetrics", right: Metrics, tag: statusTag,
		summary: "Metrics in the text format of Prometheus",
	})
	_ = rawRoute[NoBody, NoBody]((*Server).ui, route{
		pattern: "GET /ui/", name: "getConsole", right: Open, tag: statusTag,
		summary: "The console, a page for browsers",
		media:   "text/html",
	})
	_ = rawRoute[NoBody, map[string]any]((*Server).openapi, route{
		pattern: "GET /v1/openapi.json", name: "getOpenAPI", right: Read, tag: statusTag,
		summary: "The OpenAPI document of this member",
	})
)

// The state of the cluster, and its members.
var (
	GetStatus = jsonRoute((*clusterHandlers).status, route{
		pattern: "GET /v1/status", name: "getStatus", right: Read, tag: statusTag,
		summary: "Overview of the cluster, as this member sees it",
		query: []parameter{
			currentParameter,
			optional("local", "boolean", "Do not wait for the other members. The problems then lack what only they know."),
			timeoutParameter,
		},
	})
	GetOverview = jsonRoute((*clusterHandlers).overview, route{
		pattern: "GET /v1/overview", name: "getOverview", right: Read, tag: statusTag,
		summary: "What the members are doing: their load, busy keys, keys that wait, the running change and " +
			"events. It is at most a second old.",
	})
	_ = jsonRoute((*actorHandlers).allowed, route{
		pattern: "GET /v1/allowed", name: "getAllowed", right: Read, tag: statusTag,
		summary: "Which actions of the console the caller may take. Any version may change this route.",
		query: []parameter{
			optional("type", "string", `With "key": list the methods that the caller may call on this key.`),
			optional("key", "string", "The key."),
		},
	})
	ListMembers = jsonRoute((*clusterHandlers).members, route{
		pattern: "GET /v1/members", name: "listMembers", right: Read, tag: statusTag,
		summary: "Status of each member",
	})
	MayStop = jsonRoute((*clusterHandlers).mayStop, route{
		pattern: "GET /v1/may-stop", name: "mayStop", right: Read, tag: statusTag,
		summary: "Whether members can stop now without making keys or Raft unavailable. The default is this member.",
		query: []parameter{
			optional("members", "string", "IDs of the members, separated by commas."),
			optional("zone", "string", "Also all members of this zone."),
			timeoutParameter,
		},
	})
	GetPlacement = jsonRoute((*clusterHandlers).placement, route{
		pattern: "GET /v1/placement", name: "getPlacement", right: Read, tag: statusTag,
		summary:    "The members, and which of them hold keys",
		query:      []parameter{currentParameter, timeoutParameter},
		isBlocking: true,
	})
	streamEvents = rawRoute[NoBody, NoBody]((*clusterHandlers).events, route{
		pattern: "GET /v1/events", name: "streamEvents", right: Read, tag: statusTag,
		summary: "What happened in the cluster, as server-sent events; the data of each is an Event in JSON",
		query: []parameter{
			optional("after", "integer", `Only events with a larger "seq".`),
			optional("follow", "boolean", "false: end after the stored events."),
		},
		media: "text/event-stream",
	})
	GetRaft = jsonRoute((*clusterHandlers).raft, route{
		pattern: "GET /v1/operator/raft", name: "getRaft", right: Read, tag: recoveryTag,
		summary: "State of the Raft log at this member",
	})
	Bootstrap = jsonRoute((*clusterHandlers).bootstrap, route{
		pattern: "POST /v1/bootstrap", name: "bootstrap", right: Operate, tag: changesTag,
		summary: "Form a cluster",
		query:   timeoutOnly,
	})
	Join = jsonRoute((*clusterHandlers).join, route{
		pattern: "POST /v1/join", name: "join", right: Operate, tag: changesTag,
		summary: "Join a cluster",
		query:   timeoutOnly,
		retry:   retryAlways,
	})
	Leave = jsonRoute((*clusterHandlers).leave, route{
		pattern: "POST /v1/leave", name: "leave", right: Operate, tag: changesTag,
		summary: "Leave the cluster and stop",
		query: []parameter{
			optional("accept", "string", "The names of the warnings that do not stop the member, separated by commas."),
			timeoutParameter,
		},
		status: http.StatusAccepted,
	})
	SuspendRemovals = jsonRoute((*clusterHandlers).suspendRemovals, route{
		pattern: "POST /v1/removals:suspend", name: "suspendRemovals", right: Operate, tag: changesTag,
		summary: "Stop the leader from removing members that stay down",
		query:   timeoutOnly,
		retry:   retrySetting,
	})
	ResumeRemovals = jsonRoute((*clusterHandlers).resumeRemovals, route{
		pattern: "POST /v1/removals:resume", name: "resumeRemovals", right: Operate, tag: changesTag,
		summary: "Let the leader remove members that stay down",
		query:   timeoutOnly,
		retry:   retrySetting,
	})
	SetLimits = rawRoute[membership.Limits, membership.Limits]((*clusterHandlers).limits, route{
		pattern: "PUT /v1/limits", name: "setLimits", right: Operate, tag: changesTag,
		summary:   "Change the cluster's transfer limits; fields that are left out stay",
		isPartial: true,
		query:     timeoutOnly,
		retry:     retrySetting,
	})
	GetUpgrade = jsonRoute((*clusterHandlers).upgrade, route{
		pattern: "GET /v1/upgrade", name: "getUpgrade", right: Read, tag: upgradesTag,
		summary: "The version of the cluster, and what prevents a newer one",
		query:   timeoutOnly,
	})
	DropIndex = jsonRoute((*clusterHandlers).dropIndex, route{
		pattern: "POST /v1/indexes:drop", name: "dropIndex", right: Operate, tag: indexesTag,
		summary: "Stop enforcing an index that some members lack",
		query: []parameter{
			required("type", "string", "The actor type."),
			required("index", "string", "The index."),
			timeoutParameter,
		},
		retry: retrySetting,
	})
	FinalizeUpgrade = jsonRoute((*clusterHandlers).finalizeUpgrade, route{
		pattern: "POST /v1/upgrade:finalize", name: "finalizeUpgrade", right: Operate, tag: upgradesTag,
		summary: "Raise the version of the cluster; no older program can be started afterwards",
		query: []parameter{
			optional("type", "string", "Finish the rollout of this actor type's newest schema version instead."),
			timeoutParameter,
		},
		retry: retryAlways,
	})
	Locate = jsonRoute((*clusterHandlers).locate, route{
		pattern: "GET /v1/ring/locate", name: "locateKey", right: Read, tag: keysTag,
		summary: "The owner and the replicas of a key",
		query:   []parameter{typeParameter, required("key", "string", "The key.")},
	})
)

// Membership changes, and recovery from losses.
var (
	ListChanges = jsonRoute((*clusterHandlers).changes, route{
		pattern: "GET /v1/changes", name: "listChanges", right: Read, tag: changesTag,
		summary:    "The running change, followed by those that have ended",
		isBlocking: true,
	})
	PlanChange = jsonRoute((*clusterHandlers).plan, route{
		pattern: "POST /v1/changes:plan", name: "planChange", right: Read, tag: changesTag,
		summary: "What a change would do",
		query:   timeoutOnly,
	})
	submitChange = rawRoute[admin.ChangeRequest, membership.Change]((*clusterHandlers).submit, route{
		pattern: "POST /v1/changes", name: "submitChange", right: Operate, tag: changesTag,
		summary: `Start a change; "members" names the whole ring instead of "add" and "remove", and is safe to repeat`,
		query:   timeoutOnly,
		headers: idHeaders,
		retry:   retryAlways,
		status:  http.StatusAccepted,
	})
	GetProgress = jsonRoute((*clusterHandlers).progress, route{
		pattern: "GET /v1/changes/{id}", name: "getChange", right: Read, tag: changesTag,
		summary:    `Progress of a change; the ID "running" selects the running change`,
		query:      timeoutOnly,
		isBlocking: true,
	})
	SteerChange = jsonRoute((*clusterHandlers).steer, route{
		pattern: "POST /v1/changes/{id}", right: Operate, tag: changesTag,
		summary: `Tell a change to %s; the ID "running" selects the running change`,
		query:   timeoutOnly,
		retry:   retrySetting,
		actions: []string{"pause", "resume", "abort"},
	})
	PlanLoss = jsonRoute((*clusterHandlers).planLoss, route{
		pattern: "POST /v1/operator/losses:plan", name: "planLoss", right: Read, tag: recoveryTag,
		summary: "What would be lost if members never came back",
		query:   timeoutOnly,
	})
	DeclareLost = jsonRoute((*clusterHandlers).declareLost, route{
		pattern: "POST /v1/operator/losses", name: "declareLost", right: Operate, tag: recoveryTag,
		summary: "Give up the copies of members that never come back",
		query:   timeoutOnly,
		retry:   retryAlways,
	})
	PlanRecovery = jsonRoute((*clusterHandlers).planRecovery, route{
		pattern: "POST /v1/operator/recovery:plan", name: "planRecovery", right: Read, tag: recoveryTag,
		summary: "What it would mean to rebuild the Raft log without the voters that do not answer",
		query:   timeoutOnly,
	})
	Recover = jsonRoute((*clusterHandlers).recover, route{
		pattern: "POST /v1/operator/recovery", name: "recover", right: Operate, tag: recoveryTag,
		summary: "Rebuild the Raft log from the members that are left",
		query:   timeoutOnly,
	})
)

// The load of the members.
var (
	GetUsage = jsonRoute((*clusterHandlers).usage, route{
		pattern: "GET /v1/usage", name: "getUsage", right: Read, tag: loadTag,
		summary: "The work and the data of each member, by type and key, beside its fair shares",
		query:   timeoutOnly,
	})
	cordon = jsonRoute((*clusterHandlers).cordon, route{
		pattern: "POST /v1/members:cordon", name: "cordonMember", right: Operate, tag: loadTag,
		summary: "Let a member own a key only if no other replica can",
		query:   []parameter{memberParameter, timeoutParameter},
		retry:   retrySetting,
	})
	uncordon = jsonRoute((*clusterHandlers).uncordon, route{
		pattern: "POST /v1/members:uncordon", name: "uncordonMember", right: Operate, tag: loadTag,
		summary: "Let a cordoned member own its keys again",
		query:   []parameter{memberParameter, timeoutParameter},
		retry:   retrySetting,
	})
	setOwner = jsonRoute((*clusterHandlers).setOwner, route{
		pattern: "POST /v1/owners:set", name: "setOwner", right: Operate, tag: loadTag,
		summary: "Name the replica that should own a key",
		query: []parameter{
			typeParameter,
			required("key", "string", "The key."),
			optional("member", "string", "The replica. Without it, the cluster chooses the owner again."),
			timeoutParameter,
		},
		retry: retrySetting,
	})
	enableBalancer = jsonRoute((*clusterHandlers).enableBalancer, route{
		pattern: "POST /v1/balancer:enable", name: "enableBalancer", right: Operate, tag: loadTag,
		summary: "Let the leader move hot keys to other replicas, which is the default",
		query:   timeoutOnly,
		retry:   retrySetting,
	})
	disableBalancer = jsonRoute((*clusterHandlers).disableBalancer, route{
		pattern: "POST /v1/balancer:disable", name: "disableBalancer", right: Operate, tag: loadTag,
		summary: "Keep the leader from moving hot keys, and undo its moves",
		query:   timeoutOnly,
		retry:   retrySetting,
	})
)

// Keys and their types.
var (
	GetState = rawRoute[NoBody, State]((*actorHandlers).getState, route{
		pattern: "GET /v1/states/{type}/{key...}", name: "getState", right: Read, tag: keysTag,
		summary:    "The state of a key, with a page of the entries of each container",
		permission: methodNamed("watch"),
		query: []parameter{
			optional("field", "string", "Only this field."),
			optional("after", "string", `With "field": the "next" value of the previous answer.`),
			optional("limit", "integer",
				"How many entries of each container; the default is 100, and the maximum is 1000."),
			timeoutParameter,
		},
	})
	DeleteState = jsonRoute((*actorHandlers).deleteState, route{
		pattern: "DELETE /v1/states/{type}/{key...}", name: "deleteState", right: Operate, tag: keysTag,
		summary: "Delete a key, with its reminders, index entries and unique values",
		query:   timeoutOnly,
		retry:   retryWithKey,
	})
	Erase = jsonRoute((*actorHandlers).erase, route{
		pattern: "POST /v1/erasures/{type}/{key...}", name: "eraseKey", right: Operate, tag: keysTag,
		summary: "Delete a key, and begin to erase its data from outcomes, dead letters and change feeds",
		query:   timeoutOnly,
		retry:   retryWithKey,
		status:  http.StatusAccepted,
	})
	GetErasure = jsonRoute((*actorHandlers).getErasure, route{
		pattern: "GET /v1/erasures/{type}/{key...}", name: "getErasure", right: Read, tag: keysTag,
		summary: "Whether an erasure of a key is still pending",
		query:   timeoutOnly,
	})
	Explain = jsonRoute((*actorHandlers).explain, route{
		pattern: "GET /v1/copies/{type}/{key...}", name: "explainKey", right: Read, tag: keysTag,
		summary: "The copies of a key, and what it waits for",
	})
	watchKey = rawRoute[NoBody, Watched]((*actorHandlers).watch, route{
		pattern: "GET /v1/watch/{type}/{key...}", name: "watchKey", right: Read, tag: keysTag,
		summary: "The current state of a key, as server-sent events. States in between may be skipped." +
			` The last event has the type "problem".`,
		permission: methodNamed("watch"),
		query:      []parameter{entriesParameter},
		media:      "text/event-stream",
	})
	watchPrefix = rawRoute[NoBody, Watched]((*actorHandlers).watchAll, route{
		pattern: "GET /v1/watch/{type}", name: "watchPrefix", right: Read, tag: keysTag,
		summary: "The current state of all keys with a prefix, as server-sent events. States in between may be " +
			`skipped. An event of the type "progress" follows the existing keys.`,
		permission: methodNamed("watch"),
		query:      []parameter{prefixParameter, entriesParameter},
		media:      "text/event-stream",
	})
	readLog = rawRoute[NoBody, LogPage]((*actorHandlers).readLog, route{
		pattern: "GET /v1/logs/{type}/{key...}", name: "readLog", right: Read, tag: keysTag,
		summary:    "A page of the entries of a key's log",
		permission: methodNamed("watch"),
		query: []parameter{
			logParameter,
			optional("after", "string", "Only entries after this cursor."),
			lastParameter,
			optional("backward", "boolean", "Begin with the latest entry."),
			optional("before", "string", `Only entries before this cursor. It implies "backward".`),
			optional("limit", "integer", "How many entries; the default is 100, and the maximum is 1000."),
			timeoutParameter,
		},
	})
	followLog = rawRoute[NoBody, LogEntry]((*actorHandlers).followLog, route{
		pattern: "GET /v1/follow/{type}/{key...}", name: "followLog", right: Read, tag: keysTag,
		summary: "The entries of a key's log, and then each new one, as server-sent events. The ID of each is its " +
			`cursor. An event of the type "reset" says that the cursor is no longer valid, ` +
			"and that the stream begins again.",
		permission: methodNamed("watch"),
		query: []parameter{
			logParameter,
			optional("after", "string", "Only entries after this cursor. Browsers send it as Last-Event-ID."),
			lastParameter,
		},
		media: "text/event-stream",
	})
	exportRows = jsonRoute((*actorHandlers).exportRows, route{
		pattern: "GET /v1/export/{type}", name: "exportRows", right: Read, tag: keysTag,
		summary: "A page of the whole states of a type, and of the entries of their logs. " +
			`Types other than kv and counter need the "operate" right`,
		query: []parameter{prefixParameter, optional("after", "string",
			`The "next" value of the previous page.`), optional("order", "string",
			`"key", which is the default, or "token", which is faster for a large type. A page may then have no rows.`),
			timeoutParameter},
	})
	importRows = jsonRoute((*actorHandlers).importRows, route{
		pattern: "POST /v1/import/{type}", name: "importValues", right: Write, tag: keysTag,
		summary: "Store up to 1024 rows of an export, in any order and not atomically. " +
			`Types other than kv need the "operate" right`,
		permission: methodNamed("put"),
		query:      timeoutOnly,
		retry:      retryWithKey,
		// The JSON of a small state may be as long as that of a large one; see host.Type.Export.
		minMessageBytes: protocol.DefaultState,
	})
	ListColumns = jsonRoute((*actorHandlers).columns, route{
		pattern: "GET /v1/columns/{type}", name: "listColumns", right: Read, tag: keysTag,
		summary: "The fields of an exported state, as the columns of a table. It needs the same right as the export",
	})
	ListTypes = jsonRoute((*actorHandlers).typeMethods, route{
		pattern: "GET /v1/types", name: "listTypes", right: Read, tag: keysTag,
		summary: "The methods of the actor types that this member knows",
	})
	listKeys = jsonRoute((*actorHandlers).list, route{
		pattern: "GET /v1/actors", name: "listKeys", right: Read, tag: keysTag,
		summary: "Keys of a type in sorted order and without gaps, with their states",
		query: []parameter{
			typeParameter,
			optional("member", "string", "Only keys that this member owns."),
			prefixParameter,
			afterParameter,
			optional("limit", "integer", "How many keys; the default is 100, and the maximum is 1000."),
			entriesParameter,
			timeoutParameter,
		},
	})
)

const readSnapshotPath = "/v1/snapshot:read"

// Snapshots.
var (
	readSnapshot = rawRoute[SnapshotPageRequest, NoBody]((*actorHandlers).save, route{
		pattern: "POST " + readSnapshotPath, name: "readSnapshot", right: Operate, tag: snapshotsTag,
		summary: "A page of a snapshot: keys in the order of their tokens, with all that they hold",
		query:   timeoutOnly,
		media:   binaryMedia,
	})
	restoreKeys = jsonRoute((*actorHandlers).restore, route{
		pattern: "POST /v1/snapshot", name: "restoreKeys", right: Operate, tag: snapshotsTag,
		summary:      "Restore keys to their states in a snapshot",
		query:        timeoutOnly,
		retry:        retryWithKey,
		maxBodyBytes: maxRestore,
	})
	BeginSnapshot = jsonRoute((*actorHandlers).beginSnapshot, route{
		pattern: "POST /v1/snapshot:begin", name: "beginSnapshot", right: Operate, tag: snapshotsTag,
		summary: "Begin a snapshot",
		query:   timeoutOnly,
		retry:   retryAlways,
	})
	EndSnapshot = jsonRoute((*actorHandlers).endSnapshot, route{
		pattern: "POST /v1/snapshot:end", name: "endSnapshot", right: Operate, tag: snapshotsTag,
		summary: "End a snapshot, and free what keys keep for it",
		query:   timeoutOnly,
		retry:   retryAlways,
	})
	BeginRestore = jsonRoute((*actorHandlers).beginRestore, route{
		pattern: "POST /v1/snapshot/restore:begin", name: "beginRestore", right: Operate, tag: snapshotsTag,
		summary: "Pause delivery for the keys that a restore will write",
		query:   timeoutOnly,
		retry:   retrySetting,
	})
	EndRestore = jsonRoute((*actorHandlers).endRestore, route{
		pattern: "POST /v1/snapshot/restore:end", name: "endRestore", right: Operate, tag: snapshotsTag,
		summary: "End the pause of a restore",
		query:   timeoutOnly,
		retry:   retrySetting,
	})
)

// Durable messages, workflows and indexes.
var (
	ListMessages = jsonRoute((*actorHandlers).listMessages, route{
		pattern: "GET /v1/messages", name: "listMessages", right: Read, tag: messagesTag,
		summary: "The first message of each queue and why it waits, or the dead letters",
		query: []parameter{
			optional("dead", "boolean", "List dead letters."),
			optional("type", "string", "Only senders of this type."),
			optional("key", "string", `With "type": only this sender, and also its delayed messages and reminders.`),
			optional("after", "string", `The "next" value of the previous page.`),
			optional("limit", "integer", "How many senders; the default is 100, and the maximum is 1000."),
			timeoutParameter,
		},
	})
	RetryMessage = jsonRoute((*actorHandlers).retryMessage, route{
		pattern: "POST /v1/messages:retry", name: "retryMessage", right: Operate, tag: messagesTag,
		summary: "Send a dead letter again",
		query:   timeoutOnly,
	})
	DiscardMessages = jsonRoute((*actorHandlers).discardMessages, route{
		pattern: "POST /v1/messages:discard", name: "discardMessages", right: Operate, tag: messagesTag,
		summary: "Delete a dead letter, or all messages that wait for a receiver",
		query:   timeoutOnly,
	})
	PauseMessages = jsonRoute((*actorHandlers).pauseMessages, route{
		pattern: "POST /v1/messages:pause", name: "pauseMessages", right: Operate, tag: messagesTag,
		summary: "Stop delivering durable messages",
		query:   timeoutOnly,
		retry:   retrySetting,
	})
	ResumeMessages = jsonRoute((*actorHandlers).resumeMessages, route{
		pattern: "POST /v1/messages:resume", name: "resumeMessages", right: Operate, tag: messagesTag,
		summary: "Deliver durable messages again",
		query:   timeoutOnly,
		retry:   retrySetting,
	})
	ListRuns = jsonRoute((*actorHandlers).listRuns, route{
		pattern: "GET /v1/workflows", name: "listRuns", right: Read, tag: workflowsTag,
		summary: "Runs of workflows, newest first, and what they wait for",
		query: []parameter{
			optional("workflow", "string", "Only runs of this workflow."),
			optional("status", "string", "Only runs with these statuses, separated by commas."),
			optional("prefix", "string", `Only IDs with this prefix. It implies "by_id".`),
			optional("by_id", "boolean", "Sort by ID, which needs no index."),
			optional("after", "string", `The "next" value of the previous page.`),
			optional("limit", "integer", "How many runs; the default is 100, and the maximum is 1000."),
			timeoutParameter,
		},
	})
	ListIndexes = jsonRoute((*actorHandlers).listIndexes, route{
		pattern: "GET /v1/indexes", name: "listIndexes", right: Read, tag: indexesTag,
		summary: "The secondary indexes, and how far they are built",
		query:   timeoutOnly,
	})
	Find = jsonRoute((*actorHandlers).find, route{
		pattern: "GET /v1/indexes/{type}/{index}", name: "findKeys", right: Read, tag: indexesTag,
		summary:    "Keys by their values in an index",
		permission: indexInPath,
		query:      findParameters,
	})
)

// Topics.
var (
	ListTopics = jsonRoute((*actorHandlers).listTopics, route{
		pattern: "GET /v1/topics", name: "listTopics", right: Read, tag: topicsTag,
		summary: "The topics, with their offsets and subscribers",
		query:   timeoutOnly,
	})
	DescribeTopic = jsonRoute((*actorHandlers).describeTopic, route{
		pattern: "GET /v1/topics/{type}/describe", name: "describeTopic", right: Read, tag: topicsTag,
		summary:    "The offsets and subscribers of a topic",
		permission: methodNamed("describe"),
		query:      timeoutOnly,
	})
	readTopic = rawRoute[NoBody, TopicEvent]((*actorHandlers).readTopic, route{
		pattern: "GET /v1/topics/{type}/read", name: "readTopic", right: Read, tag: topicsTag,
		summary: "The events of a topic, as server-sent events. The ID of each contains the offsets at which to " +
			"resume.",
		permission: methodNamed("read"),
		query: []parameter{
			optional("from", "string", `"oldest", "end", or the offsets of some partitions, as in 0:17,1:4. `+
				`The default is "oldest", or "end" with "backward". Browsers send it as Last-Event-ID.`),
			optional("backward", "boolean",
				`Send the events before the offsets, latest first, and then one of the type "end".`),
		},
		media: "text/event-stream",
	})
	Publish = jsonRoute((*actorHandlers).publish, route{
		pattern: "POST /v1/topics/{type}/publish", name: "publish", right: Write, tag: topicsTag,
		summary:    "Append events to a topic",
		permission: methodNamed("publish"),
		query:      timeoutOnly,
		headers:    idHeaders,
		retry:      retryWithKey,
	})
	Subscribe = jsonRoute((*actorHandlers).subscribe, route{
		pattern: "POST /v1/topics/{type}/subscribe", name: "subscribe", right: Write, tag: topicsTag,
		summary:    "Subscribe an actor to a topic, or set its offsets",
		permission: methodNamed("subscribe"),
		query:      timeoutOnly,
	})
	Unsubscribe = jsonRoute((*actorHandlers).unsubscribe, route{
		pattern: "POST /v1/topics/{type}/unsubscribe", name: "unsubscribe", right: Write, tag: topicsTag,
		summary:    "End a subscription",
		permission: methodNamed("unsubscribe"),
		query:      timeoutOnly,
	})
)

// Calls of actors. GET is for methods that only read. The OpenAPI document describes each method;
// see document.addCall.
var (
	AskActor = rawRoute[any, json.RawMessage]((*actorHandlers).ask, route{
		pattern: "POST /v1/actors/{type}/{key}/{method}", right: Write, tag: callsTag,
		summary:    `Call a method; the body is its message. For a query, the "read" right suffices`,
		permission: methodInPath,
		query:      []parameter{timeoutParameter, ttlParameter},
		headers:    idHeaders,
		retry:      retryWithKey,
	})
	ReadActor = rawRoute[any, json.RawMessage]((*actorHandlers).ask, route{
		pattern: "GET /v1/actors/{type}/{key}/{method}", right: Read, tag: callsTag,
		summary:    "Call a query, which is a method that only reads",
		permission: methodInPath,
		query:      timeoutOnly,
	})
)
