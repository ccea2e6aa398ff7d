package server

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// applicationGroup is the title under which the help lists Program.Commands.
const applicationGroup = "Application commands:"

// helpGroups lists the top-level commands under their titles, in the order of the help.
var helpGroups = []struct{ title, commands string }{
	{applicationGroup, ""},
	{"Start a cluster:", "agent bootstrap demo join"},
	{"Change a cluster:", "change leave limits removals upgrade"},
	{"Steer the load:", "balancer cordon owner uncordon"},
	{"Inspect a cluster:", "events health may-stop members ring status top ui"},
	{"Work with actors:", "actors counter index kv messages topic watch workflow"},
	{"Back up and recover:", "operator snapshot"},
	{"Configure and secure:", "config tls token"},
	{"Other commands:", "completion help kubernetes version"},
}

// completeHelp puts the commands of root into groups, and sets the examples of each command.
func completeHelp(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	for _, group := range helpGroups {
		for _, cmd := range root.Commands() {
			if cmd.GroupID == "" && slices.Contains(strings.Fields(group.commands), cmd.Name()) {
				cmd.GroupID = group.title
				addExamples(cmd)
			}
			if cmd.GroupID == group.title && !root.ContainsGroup(group.title) { // cobra would list an empty group
				root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
			}
		}
	}
	root.Example = formatExamples(root.Name(), firstSteps)
}

// addExamples sets the examples of cmd and its subcommands. A command that only holds subcommands
// shows the first example of each.
func addExamples(cmd *cobra.Command) {
	list := examplesOf(cmd)
	if cmd.HasAvailableSubCommands() {
		list = nil
		for _, sub := range cmd.Commands() {
			addExamples(sub)
			if own := examplesOf(sub); len(own) > 0 {
				list = append(list, own[0])
			}
		}
	}
	cmd.Example = formatExamples(cmd.Root().Name(), list)
}

// examplesOf returns the examples whose command line begins with the path of cmd.
func examplesOf(cmd *cobra.Command) (list []example) {
	path := strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
	for _, x := range examples {
		if args, ok := strings.CutPrefix(x.line, path); ok && (args == "" || args[0] == ' ') {
			list = append(list, x)
		}
	}
	return list
}

func formatExamples(program string, list []example) string {
	var blocks []string
	for _, x := range list {
		blocks = append(blocks, "  # "+x.purpose+"\n  "+program+" "+x.line)
	}
	return strings.Join(blocks, "\n\n")
}
