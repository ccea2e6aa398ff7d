package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
	"chainmail/topic"
)

func topicCmd(c *cli) *cobra.Command {
	return newGroup("topic", "Publish to topics, read them, and manage their subscribers", topicListCmd(c), topicShowCmd(c),
		addCallFlags(topicPublishCmd(c), false), topicReadCmd(c), topicSubscribeCmd(c), topicUnsubscribeCmd(c))
}

func topicListCmd(c *cli) *cobra.Command {
	cmd := newCommand("list", cobra.NoArgs, "List the topics, and the lag of their subscribers")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		all, err := api.ListTopics.Call(ctx, cl, nil)
		return c.printResult(all, err, func(w io.Writer) {
			fmt.Fprintln(w, "TOPIC\tEVENTS\tBYTES\tSUBSCRIBER\tLAG\tERROR")
			for _, t := range all {
				sum, events := sumPartitions(t.Partitions)
				fmt.Fprintf(w, "%s\t%d\t%d\t-\t-\t%s\n", t.Name, events, sum.Bytes, dash(oneLine(t.Error)))
				for _, s := range sum.Subscribers {
					fmt.Fprintf(w, "%s\t\t\t%s %s\t%d\t%s\n", t.Name, s.Type, oneLine(s.Key), s.Lag, dash(oneLine(s.Error)))
				}
			}
		})
	})
	return cmd
}

// sumPartitions totals a topic's partitions for display: their events and bytes, and the lag of
// each subscriber.
func sumPartitions(all []topic.PartitionInfo) (sum topic.PartitionInfo, events uint64) {
	byName := map[string]topic.SubscriberInfo{}
	for _, p := range all {
		events += p.Count(0)
		sum.Bytes = sum.Bytes + p.Bytes
		for _, s := range p.Subscribers {
			name := s.Type + " " + s.Key
			s.Lag = s.Lag + byName[name].Lag
			s.Error = cmp.Or(byName[name].Error, s.Error)
			byName[name] = s
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		sum.Subscribers = append(sum.Subscribers, byName[name])
	}
	return sum, events
}

func topicShowCmd(c *cli) *cobra.Command {
	cmd := newCommand("show TOPIC", cobra.ExactArgs(1), "Show the offsets of a topic's partitions and subscribers")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		info, err := api.DescribeTopic.At(args[0]).Call(ctx, cl, nil)
		return c.printResult(info, err, func(w io.Writer) {
			fmt.Fprintln(w, "PARTITION\tFIRST\tNEXT\tBYTES\tSUBSCRIBER\tOFFSET\tERROR")
			for n, p := range info.Partitions {
				fmt.Fprintf(w, "%d\t%d\t%d\t%d\t-\t-\t-\n", n, p.First, p.Next, p.Bytes)
				for _, s := range p.Subscribers {
					fmt.Fprintf(w, "%d\t\t\t\t%s %s\t%d\t%s\n", n, s.Type, oneLine(s.Key), s.Offset, dash(oneLine(s.Error)))
				}
			}
		})
	})
	return cmd
}

func topicPublishCmd(c *cli) *cobra.Command {
	cmd := newCommand("publish TOPIC KEY JSON", cobra.ExactArgs(3), "Publish an event")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !utf8.ValidString(args[1]) { // JSON would replace the invalid bytes
			return usage("the key %q is not valid UTF-8", args[1])
		}
		value, err := c.readJSONArg(args[2])
		if err != nil {
			return err
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			_, err := api.Publish.At(args[0]).Call(ctx, cl, []api.TopicRecord{{Key: args[1], Value: value}})
			return err
		})
	}
	return cmd
}

func topicReadCmd(c *cli) *cobra.Command {
	cmd := newCommand("read TOPIC", cobra.ExactArgs(1), "Print the events of a topic, and wait for new ones")
	from := cmd.Flags().String("from", "",
		`"oldest" (the default), "end", or the offsets of some partitions, as in 0:17,1:4`)
	isBackward := cmd.Flags().Bool("backward", false,
		`print the events before --from, which defaults to "end", and then stop`)
	limit := cmd.Flags().Int("limit", 0, "stop after this many events; 0: never")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			return printStream(ctx, c, cl.ReadTopic(ctx, args[0], *from, *isBackward), *limit, func(e api.TopicEvent) string {
				return fmt.Sprintf("%d:%d  %s  %s  %s", e.Partition, e.Offset, e.Time.Format(time.RFC3339),
					oneLine(e.Name.String()), oneLine(cmp.Or(e.Error, string(e.Value))))
			})
		})
	}
	return cmd
}

func topicSubscribeCmd(c *cli) *cobra.Command {
	cmd := newCommand("subscribe TOPIC TYPE KEY", cobra.ExactArgs(3), "Subscribe an actor to a topic, or retry its failing event")
	at := cmd.Flags().String("at", "",
		`continue at "oldest", "end", or offsets such as 0:17,1:4; this skips or repeats events`)
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		q := api.Subscription{Subscriber: topic.Subscriber{Type: args[1], Key: args[2]}, Offsets: *at}
		_, err := api.Subscribe.At(args[0]).Call(ctx, cl, q)
		return err
	})
	return cmd
}

func topicUnsubscribeCmd(c *cli) *cobra.Command {
	cmd := newCommand("unsubscribe TOPIC TYPE KEY", cobra.ExactArgs(3), "End a subscription, which then holds back no events")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		_, err := api.Unsubscribe.At(args[0]).Call(ctx, cl, topic.Subscriber{Type: args[1], Key: args[2]})
		return err
	})
	return cmd
}
