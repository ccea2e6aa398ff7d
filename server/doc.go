// Package server builds the complete server and command-line tool for a cluster with an
// application's own actor types:
//
//	func main() { server.Main(Accounts, Orders) }
//
// With [Run], the application can also configure the member, use its Node, and add HTTP routes and
// subcommands.
//
// The subcommand agent runs a member. Most other subcommands (status, change, actors and so on)
// are clients of the members' HTTP API. docs/reference/commands.md describes the commands. Help
// texts use the name of the binary, and hints always say "cluster". Environment variables always
// have the prefix CLUSTER_, as in CLUSTER_HTTP_ADDR. Importing package internal/demo adds the
// subcommand demo.
//
// Exit codes:
//
//	0   done, or healthy
//	1   refused or failed
//	2   wrong usage or invalid configuration; nothing was sent
//	3   no member answers, or there is no leader
//	4   reachable, but not healthy
//	5   conflict: for example, the placement has changed
//	6   stopped waiting; the change continues
//	7   the checks before a change failed
//	8   the plan contains changes
//	130 interrupted; the change continues
//
// This package is the command line. The running member is in server/internal/agent, and its
// settings are in server/internal/config. All commands share these files:
//
//	main.go, cli.go                Program and exit codes; global flags, the API client and prompts
//	flags.go, files.go             the rules for all flags and variables; files, and - in their place
//	help.go, examples.go, text.go  the help; tables that are safe to print
//
// Each other file has the commands of one noun:
//
//	agentcmd.go, agentconfig.go             agent, and its flags
//	configcmd.go, tls.go, token.go          config, tls and token, which need no cluster
//	members.go, leave.go, maystop.go        bootstrap, join, members, leave and may-stop
//	change.go, plan.go, target.go           change; its plan; change apply --members
//	leavers.go                              which removed members may be switched off
//	removals.go, upgrade.go, version.go     removals, upgrade and version
//	loss.go, recover.go                     operator
//	status.go, ring.go, ui.go               status, health, limits, events, ring and ui
//	top.go, steer.go                        top; cordon, uncordon, owner and balancer
//	actors.go, state.go, types.go           actors, kv and counter; states; schemas
//	erase.go                                actors erase
//	export.go, import.go                    the export and import of actors and kv
//	watch.go, log.go, index.go              watch, actors log and index
//	messages.go, workflow.go, topic.go      messages, workflow and topic
//	snapshot.go, verify.go, restore.go      snapshot save and abort; verify; restore
//	backups.go                              snapshot list
//	backupchoice.go                         the argument FILE|DESTINATION, and --as-of
//	kubernetes.go, kubeapi.go               what the Helm chart runs in its pods
package server
