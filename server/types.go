package server

import (
	"context"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"chainmail/actor"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/schema"
	"chainmail/internal/api"
)

// signature looks up the message and answer types of an actor method. ok is false if this binary
// does not know the method.
func (c *cli) signature(typ, method string) (s *host.Method, ok bool) {
	all := api.Signatures(c.types)[typ]
	i := slices.IndexFunc(all, func(s *host.Method) bool { return s.Name == method })
	if i < 0 {
		return s, false
	}
	return all[i], true
}

// checkMessage validates a JSON message before it is sent. It rejects a message with fields that
// the method does not have, and a missing (nil) message if the method needs one. Types and methods
// that this binary does not know pass, because the members may run another version.
func (c *cli) checkMessage(typ, method string, message []byte) error {
	s, ok := c.signature(typ, method)
	if !ok {
		return nil
	}
	var err error
	switch {
	case message == nil && s.Message != reflect.TypeFor[actor.None]():
		err = fmt.Errorf("method %s of type %s needs a message", method, typ)
	case message == nil:
	case s.Type() != nil:
		_, err = s.FromJSON(message)
	default:
		err = api.CheckBuiltIn(typ, method, message)
	}
	if err != nil {
		return fail(exitUsage, fmt.Sprintf("cluster actors schema %s %s", typ, method), "%w", err)
	}
	return nil
}

// checkClusterType fails if typ is not in the placement's replica counts. A type stays in the
// placement even when no member runs it any more, because its keys may still exist.
func checkClusterType(replicas map[string]int, typ string) error {
	types := slices.DeleteFunc(slices.Sorted(maps.Keys(replicas)), func(typ string) bool { return typ == "" })
	if !slices.Contains(types, typ) {
		return usage("the cluster has no type %q; its types are %s", typ, strings.Join(types, ", "))
	}
	return nil
}

func actorsSchemaCmd(c *cli) *cobra.Command {
	cmd := newCommand("schema [TYPE [METHOD]]", cobra.MaximumNArgs(2),
		"Show the methods of actor types; members are asked for types that this program does not know")
	cmd.ValidArgsFunction = c.complete(typeArg, methodArg)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		other := func(m api.TypeMethod) bool {
			return len(args) > 0 && args[0] != m.Type || len(args) > 1 && args[1] != m.Method
		}
		out := slices.DeleteFunc(api.TypeMethods(c.types), other)
		if len(out) == 0 {
			err := c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) (err error) {
				out, err = api.ListTypes.Call(ctx, cl, nil)
				return err
			})
			out = slices.DeleteFunc(out, other)
			if err != nil {
				return usage("this program does not know %s, and no member can be asked: %v", strings.Join(args, " "), err)
			}
		}
		if len(out) == 0 {
			return usage("neither this program nor the asked member knows %s; to see what this program knows, run: cluster actors schema",
				strings.Join(args, " "))
		}
		return c.Print(out, func(w io.Writer) {
			fmt.Fprintln(w, "TYPE\tMETHOD\tCHANGES\tMESSAGE\tANSWER")
			for _, m := range out {
				changes := "yes"
				if m.Reads {
					changes = "no"
				}
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", m.Type, m.Method, changes, m.Takes, m.Returns)
			}
		})
	}
	return cmd
}

// argument is the kind of a positional argument, for shell completion.
type argument int

const (
	otherArg argument = iota
	typeArg
	methodArg  // a method of the type in the first argument
	messageArg // the message for the method in the preceding argument
)

// complete returns the shell completion function for a command with the given kinds of arguments.
// It completes from the types compiled into this binary, so it works without a running member.
func (c *cli) complete(takes ...argument) cobra.CompletionFunc {
	return func(_ *cobra.Command, args []string, _ string) (out []cobra.Completion, _ cobra.ShellCompDirective) {
		if len(args) >= len(takes) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		switch takes[len(args)] {
		case typeArg:
			out = slices.Sorted(maps.Keys(api.Signatures(c.types)))
		case methodArg:
			for _, s := range api.Signatures(c.types)[args[0]] {
				out = append(out, cobra.CompletionWithDesc(s.Name, schema.Of(s.Message).String()))
			}
		case messageArg:
			if s, ok := c.signature(args[0], args[len(args)-1]); ok {
				out = cobra.AppendActiveHelp(out, "message: "+schema.Of(s.Message).String())
			}
		}
		return out, cobra.ShellCompDirectiveNoFileComp
	}
}
