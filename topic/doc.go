// Package topic implements durable, partitioned logs of events, as ordinary actors.
//
//	var Orders = topic.New[Order]("orders", topic.Options{Retention: 24 * time.Hour})
//
//	err := Orders.Publish(ctx, order.ID, order)      // in a handler: committed with its state
//	for e, err := range Orders.Read(ctx, client, nil) { ... }
//
// Add each topic to chainmail.Config.Types. The key of an event selects its partition. A partition numbers its
// events with rising offsets, and keeps them in order. There is no order between partitions. It never issues an offset
// twice: after a restore or a declared loss, it leaves a [Gap].
//
// There are two ways to consume a topic. An actor subscribes to it, and then handles each event exactly once; see
// [Handle]. Anybody else reads it, and remembers its own cursor; see [Topic.Follow]. A change feed is a
// topic to which the members publish every change of an actor type; see [NewFeed].
//
// # Storage
//
// The key "3" of a topic's actor type is its partition 3. It holds the latest events, the subscribers, and a list
// of segments. Older events move into segments of 512 KiB, which are the keys "3/0", "3/1" and so on. So a topic
// is spread over the cluster, and need not fit into memory. A partition retains up to about 20 GiB. An
// [actor.Log] has the same segments, but belongs to one key.
//
//	publisher ──publish──► partition ──@store, @drop──► segment      durable messages
//	                       partition ──topic:NAME─────► subscriber   "there are events from offset N"
//	reader, subscriber ──read──► partition, then segment             queries
//
// A subscriber has one message in flight. Its handler reads the events, and replies with the offset that follows
// the last one that it has handled. So each event takes effect once, because each durable message does.
package topic
