package remote_test

import (
	"context"
	"log"
	"slices"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/client/remote"
)

// This program keeps a cluster as large as its load needs. While the members are busy, it puts a standby on the
// ring: a member that has joined, and holds no keys yet. While they are idle, it removes one, which then stops.
func Example_autoscaler() {
	ctx := context.Background()
	co, err := remote.Dial(ctx, remote.ConfigFromEnv())
	if err != nil {
		log.Fatal(err)
	}
	defer co.Close()
	for range time.Tick(time.Minute) {
		if err := (policy{low: 0.2, high: 0.8, least: 3}).scale(ctx, co); err != nil {
			log.Print(err)
		}
	}
}

type policy struct {
	low, high float64 // limits of the members' mean admin.Work.Load, for handlers that compute
	least     int     // members
}

// scale adds or removes one member if the load calls for it, and waits for the end of that change.
func (p policy) scale(ctx context.Context, co chainmail.Coordinator) error {
	now, err := co.Placement(ctx)
	if err != nil || now.Change != nil {
		return err
	}
	usage, err := co.Usage(ctx)
	if err != nil {
		return err
	}
	ring, load := now.Target.IDs(), 0.0
	for _, m := range usage.Members {
		if m.Error != "" {
			return nil // the load would seem too low
		}
		load += m.Load / float64(len(ring))
	}
	spare := slices.IndexFunc(now.Members, func(m admin.Member) bool { return m.State == admin.Standby && !m.Down })
	// With ExpectVersion, the cluster refuses the request if somebody else has changed the ring since.
	request := admin.ChangeRequest{ExpectVersion: now.Version, By: "scale"}
	switch {
	case load > p.high && spare >= 0:
		request.Add = []string{now.Members[spare].ID}
	case load < p.low && len(ring) > p.least:
		request.Remove = ring[len(ring)-1:]
	default:
		return nil
	}
	change, err := co.Submit(ctx, request)
	if err != nil {
		return err
	}
	_, err = co.Wait(ctx, change.ID)
	return err
}
