package server

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"chainmail/coordinator/membership"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/api"
	"chainmail/internal/plural"
)

func actorsCmd(c *cli) *cobra.Command {
	return newGroup("actors", "Look at actors, ask them and delete them", actorsListCmd(c), actorsGetCmd(c), actorsLogCmd(c),
		actorsShowCmd(c), addCallFlags(actorsAskCmd(c), false), actorsDeleteCmd(c), actorsSchemaCmd(c),
		actorsEraseCmd(c), actorsExportCmd(c), actorsImportCmd(c))
}

func actorsListCmd(c *cli) *cobra.Command {
	cmd := newCommand("list TYPE", cobra.ExactArgs(1), "List the keys of a type, in sorted order")
	cmd.ValidArgsFunction = c.complete(typeArg)
	prefix := cmd.Flags().String("prefix", "", "only keys with this prefix")
	old := cmd.Flags().Bool("old", false, "only keys whose state has an earlier schema version of the type")
	limit := cmd.Flags().Int("limit", 100, "maximum number of keys; 0: all")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *old || *limit == 0 { // one slow page must not waste the scan of a million keys
			c.defaultTimeout(cmd, bulkTimeout)
		}
		return c.walk(cmd, func(ctx context.Context, cl *api.Client) error {
			if *old {
				// During a rollout, which keys count as old would depend on the member that is asked.
				if err := checkRolloutEnded(ctx, cl, args[0]); err != nil {
					return err
				}
			}
			items, n := []api.Item{}, 0
			err := cl.Each(ctx, args[0], *prefix, func(it api.Item) error {
				if *old && !it.Old {
					return nil
				}
				if *limit > 0 && n == *limit {
					return errLimitReached
				}
				n++
				c.progress("%d keys so far", n)
				switch c.format { // all states together may not fit into memory
				case formatNDJSON:
					return c.Print(it, nil)
				case formatTable:
					it.Value = bytes.Clone(it.Value[:min(len(it.Value), (maxCellWidth+1)*utf8.UTFMax)])
				}
				items = append(items, it)
				return nil
			})
			cut := errors.Is(err, errLimitReached)
			if err != nil && !cut {
				return err
			}
			err = c.Print(items, func(w io.Writer) {
				fmt.Fprintln(w, "KEY\tOWNER\tVALUE")
				for _, it := range items {
					value := decodedText(api.Decoded{Value: it.Value, Error: it.Error})
					if it.Old || it.Newer { // the list has no value then, and null would look like a lost state
						value = "(in another schema version)"
					}
					fmt.Fprintf(w, "%s\t%s\t%s\n", oneLine(it.Name.String()), it.Member, truncate(value, maxCellWidth))
				}
			})
			if *old && !cut {
				c.say("%s an earlier schema version", plural.Of(n, "key has", "keys have"))
			}
			if cut {
				c.say("there are more keys than these %d; to see all, use --limit 0", *limit)
			}
			return err
		})
	}
	return cmd
}

// checkRolloutEnded returns an error while members have different schema versions of a type. Which
// keys count as old would then depend on the member that is asked.
func checkRolloutEnded(ctx context.Context, cl *api.Client, typ string) error {
	u, err := api.GetUpgrade.Call(ctx, cl, nil)
	if slices.ContainsFunc(u.Rollouts, func(r membership.Rollout) bool { return r.Type == typ }) {
		return fail(exitConflict, "cluster upgrade status",
			"the members have different schema versions of type %s; end the rollout first", typ)
	}
	return err
}

// errLimitReached ends a listing that has reached --limit.
var errLimitReached = errors.New("enough")

func actorsShowCmd(c *cli) *cobra.Command {
	cmd := newCommand("show TYPE KEY", cobra.ExactArgs(2), "Show what every replica knows of a key, and why it waits")
	cmd.ValidArgsFunction = c.complete(typeArg)
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		es, err := api.Explain.At(args[0], args[1]).Call(ctx, cl, nil)
		return c.printResult(es, err, func(w io.Writer) {
			if len(es) > 0 {
				fmt.Fprintf(w, "owner %s, replicas %s, next %s, version %d %s\n\n",
					dash(es[0].Owner), strings.Join(es[0].Replicas, " "), strings.Join(es[0].Next, " "), es[0].Version, es[0].Stage)
			}
			fmt.Fprintln(w, "MEMBER\tPROMISED\tSTAMP\tPAGES\tFILLED\tACTIVATION\tWAITING\tWHY")
			for _, e := range es {
				if e.Error != "" {
					fmt.Fprintf(w, "%s\t?\t?\t?\t?\t?\t?\tno answer: %s\n", e.Member, oneLine(e.Error))
					continue
				}
				fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%t\t%s\t%d\t%s\n",
					e.Member, dash(e.Promised), dash(e.Stamp), e.Pages, e.Filled, dash(e.Activation), e.Waiting, dash(oneLine(e.Why)))
			}
		})
	})
	return cmd
}

func actorsAskCmd(c *cli) *cobra.Command {
	cmd := newCommand("ask TYPE KEY METHOD [JSON]", cobra.RangeArgs(3, 4), "Ask an actor")
	cmd.ValidArgsFunction = c.complete(typeArg, otherArg, methodArg, messageArg)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var in any // stays nil without a message; a nil RawMessage would be sent as null
		var message json.RawMessage
		if len(args) == 4 {
			var err error
			if message, err = c.readJSONArg(args[3]); err != nil {
				return err
			}
			in = message
		}
		if err := c.checkMessage(args[0], args[2], message); err != nil {
			return err
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			var answer json.RawMessage
			if err := cl.Ask(ctx, args[0], args[1], args[2], false, in, &answer); err != nil {
				return err
			}
			_, err := fmt.Fprintf(c.stdout, "%s\n", answer)
			return err
		})
	}
	return cmd
}

func counterCmd(c *cli) *cobra.Command {
	return newGroup("counter", "The built-in type counter", counterGetCmd(c), addCallFlags(counterAddCmd(c), false))
}

func counterGetCmd(c *cli) *cobra.Command {
	cmd := newCommand("get KEY", cobra.ExactArgs(1), "Print a counter's sum")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		s, err := cl.Count(ctx, args[0])
		return c.printResult(api.Sum{Sum: s}, err, func(w io.Writer) { fmt.Fprintln(w, s) })
	})
	return cmd
}

func counterAddCmd(c *cli) *cobra.Command {
	cmd := newCommand("add KEY [DELTA]", cobra.RangeArgs(1, 2), "Add to a counter and print the sum")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		delta := int64(1)
		if len(args) == 2 {
			var err error
			if delta, err = strconv.ParseInt(args[1], 10, 64); err != nil {
				return usage("%s is not a whole number that fits into 64 bits", args[1])
			}
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			s, err := cl.Add(ctx, args[0], delta)
			return c.printResult(api.Sum{Sum: s}, err, func(w io.Writer) { fmt.Fprintln(w, s) })
		})
	}
	return cmd
}

func kvCmd(c *cli) *cobra.Command {
	return newGroup("kv", "The built-in type kv: values under keys",
		addCallFlags(kvPutCmd(c), true), kvGetCmd(c), addCallFlags(kvDeleteCmd(c), false), kvImportCmd(c), kvExportCmd(c))
}

func kvPutCmd(c *cli) *cobra.Command {
	cmd := newCommand("put KEY VALUE", cobra.ExactArgs(2), "Set a value; write - to read it from standard input")
	expect := cmd.Flags().String("expect", "", "set only if the value has this stamp; \"\": only if there is no value")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		value := []byte(args[1])
		if args[1] == stdio {
			var err error
			if value, err = io.ReadAll(io.LimitReader(c.stdin.Reader, kinds.MaxValue+1)); err != nil {
				return err
			}
			if len(value) > kinds.MaxValue {
				return fail(exitFailed, "spread the data over several keys",
					"the value exceeds %d bytes", kinds.MaxValue)
			}
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) (err error) {
			var stamp string
			if cmd.Flags().Changed("expect") {
				stamp, err = cl.CompareAndSwap(ctx, args[0], *expect, value)
			} else {
				stamp, err = cl.Put(ctx, args[0], value)
			}
			return c.printResult(api.Value{Stamp: stamp}, err, func(w io.Writer) { fmt.Fprintln(w, stamp) })
		})
	}
	return cmd
}

func kvGetCmd(c *cli) *cobra.Command {
	cmd := newCommand("get KEY", cobra.ExactArgs(1), "Print a value")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		b, stamp, err := cl.Get(ctx, args[0])
		if err != nil {
			return err
		}
		if c.format == formatTable {
			_, err := c.stdout.Write(b)
			if err == nil && c.isTerminal {
				fmt.Fprintln(c.stdout)
			}
			return err
		}
		v := api.MakeValue(b)
		v.Stamp = stamp
		return c.Print(v, nil)
	})
	return cmd
}

func kvDeleteCmd(c *cli) *cobra.Command {
	cmd := newCommand("delete KEY", cobra.ExactArgs(1), "Remove a value")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		was, err := cl.Delete(ctx, args[0])
		return c.printResult(api.Deleted{Deleted: was}, err, func(w io.Writer) { fmt.Fprintln(w, was) })
	})
	return cmd
}

// addCallFlags adds --idempotency-key, and optionally --ttl, to a command that writes to an actor.
// Their values reach the API client through the command's context.
func addCallFlags(cmd *cobra.Command, withTTL bool) *cobra.Command {
	var o api.CallOptions
	cmd.Flags().StringVar(&o.IdempotencyKey, "idempotency-key", "", "calls with the same key take effect only once")
	if withTTL {
		cmd.Flags().DurationVar(&o.TTL, "ttl", 0, "delete the value after this time; 0: never")
	}
	cmd.PreRun = func(cmd *cobra.Command, _ []string) { cmd.SetContext(o.In(cmd.Context())) }
	return cmd
}
