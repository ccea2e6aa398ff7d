package server

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/founding"
	"chainmail/internal/plural"
)

func bootstrapCmd(c *cli) *cobra.Command {
	cmd := newCommand("bootstrap --voter ID=HOST:PORT ...", cobra.NoArgs, "Form a new cluster")
	cmd.Long = "Form a new cluster. With --from, it begins with the keys of a snapshot, and its saved messages and runs go on.\n" +
		"Each voter reads the snapshot itself, so a path must be the same on all. They serve when all have loaded their copies.\n" +
		"The command waits for that, unless --timeout is given. The load continues without it."
	var q api.BootstrapRequest
	voters := cmd.Flags().StringSlice("voter", nil, "a first member, as ID=HOST:PORT of its cluster port; may be repeated")
	cmd.Flags().BoolVar(&q.IfNeeded, "if-needed", false, "do nothing if the cluster exists already")
	from := cmd.Flags().String("from", "", "begin with the keys of this snapshot `FILE`, directory of backups, or s3://BUCKET/PREFIX")
	addAsOfFlag(cmd)
	c.addTimeoutFlag(cmd, readyTimeout)
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if q.Voters, err = parseVoters(*voters); err != nil {
			return err
		}
		if q.AsOf, err = asOfTime(cmd); err != nil {
			return err
		}
		source, err := founding.NewSource(*from, q.AsOf)
		if err != nil {
			return usage("--from: %v", err)
		}
		q.From = source.Location
		c.addrs = c.addrs[:min(len(c.addrs), 1)] // use one address only: a retry at another member could form a second cluster
		return c.bootstrap(cmd, q)
	}
	return cmd
}

func parseVoters(flags []string) (map[string]string, error) {
	voters := map[string]string{}
	for _, v := range flags {
		id, addr, ok := strings.Cut(v, "=")
		if !ok || id == "" || addr == "" {
			return nil, usage("--voter %s: write ID=HOST:PORT of the cluster port", v)
		}
		if old := voters[id]; old != "" {
			return nil, usage("--voter %s: member %s is named twice", v, id)
		}
		voters[id] = addr
	}
	if len(voters) == 0 {
		return nil, usage("name the voters with --voter ID=HOST:PORT")
	}
	return voters, nil
}

func (c *cli) bootstrap(cmd *cobra.Command, q api.BootstrapRequest) error {
	err := c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
		c.say("waiting for the agent at %s, and for each voter at its cluster port", c.addrs[0])
		cl.FailFast = false // the agent may still be starting
		route := api.Bootstrap
		if q.IfNeeded {
			route = route.Idempotent()
		}
		if _, err := route.Call(ctx, cl, q); err != nil || q.From != "" {
			return err
		}
		return c.waitBootstrapped(ctx, cl)
	})
	if err == nil && q.From != "" {
		err = c.waitFounded(cmd, q)
	}
	if err == nil {
		c.say("the cluster is ready")
	}
	return err
}

// waitFounded waits until the member is ready after a bootstrap from a snapshot, and says what was loaded.
func (c *cli) waitFounded(cmd *cobra.Command, q api.BootstrapRequest) error {
	c.defaultTimeout(cmd, 365*24*time.Hour) // none suits every amount of data
	return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
		cl.FailFast = false // the member may restart during the load
		p, err := c.waitLoaded(ctx, cl)
		switch {
		case err != nil:
			return err
		case p.Founding == nil && !q.IfNeeded: // another bootstrap has come first, or an older member leads
			return fail(exitFailed, "cluster snapshot restore FILE --overwrite", "the cluster was formed without the snapshot")
		case !q.IfNeeded && !isFoundedFrom(p.Founding, q):
			return fail(exitFailed, `remove "server.bootstrap_from", empty all data directories, and begin again`,
				"the cluster has begun with %s, which the configuration of a member names", oneLine(p.Founding.Plan.File))
		}
		if err := c.waitBootstrapped(ctx, cl); err != nil || !p.Founding.IsPlanned() {
			return err
		}
		plan := p.Founding.Plan
		c.say("the cluster has begun with %s from %s", plural.Of(plan.Keys, "key", "keys"), oneLine(plan.File))
		if len(plan.AbandonedTypes) > 0 {
			c.say("no member has the types %s, but a later program with them finds their keys", oneLine(plural.List(plan.AbandonedTypes, ", ")))
		}
		return c.reportMissingPins(plan, q)
	})
}

func (c *cli) reportMissingPins(plan *membership.FoundingPlan, q api.BootstrapRequest) error {
	const remedy = "add the members, and for each pinned type run: cluster snapshot restore FILE TYPE"
	if len(plan.MissingMembers) == 0 {
		return nil
	}
	members := oneLine(plural.List(plan.MissingMembers, ", "))
	if q.IfNeeded { // a script repeats the command, also long after they were restored
		c.say("the keys that are pinned to %s were left out; unless you have done so, %s", members, remedy)
		return nil
	}
	return fail(exitFailed, remedy, "the cluster is ready, but lacks the keys that are pinned to %s", members)
}

func isFoundedFrom(f *membership.Founding, q api.BootstrapRequest) bool {
	wanted, _ := founding.NewSource(q.From, q.AsOf) // the member has accepted them
	return f.From == wanted || f.Plan.File == q.From
}

// waitLoaded returns the first placement that waits for no snapshot. It fails if a member has a problem with that.
func (c *cli) waitLoaded(ctx context.Context, cl *api.Client) (p membership.Placement, _ error) {
	progress := "the member is in no cluster"
	err := poll(ctx, func() (isDone bool, err error) {
		if p, err = c.placement(ctx, cl); err != nil || !p.IsFounding() {
			return p.ClusterID != "", err
		}
		progress = oneLine(p.FoundingProgress())
		switch {
		case p.FoundingProblem() == "":
			c.progress("%s", progress)
			return false, nil
		case p.Founding.IsPlanned():
			return false, fail(exitFailed, "correct that; the member keeps trying. Then run: cluster status --wait-ready", "%s", progress)
		}
		return false, fail(exitFailed, "nothing is loaded; run the command again, with another --from or --as-of if needed", "%s", progress)
	})
	if err != nil && ctx.Err() != nil {
		return p, fail(exitGaveUp, "cluster status --wait-ready", "not ready after %s: %s", c.timeout, progress)
	}
	return p, err
}

// waitBootstrapped waits until the member is ready after a bootstrap. With --if-needed, the cluster
// may exist without it. It may then still join, through retry_join or a leader that lists it.
func (c *cli) waitBootstrapped(ctx context.Context, cl *api.Client) error {
	s, err := api.GetLocalStatus.Call(ctx, cl, nil)
	if err != nil || s.ClusterID != "" || s.Forming {
		return c.waitReady(ctx, cl)
	}
	c.say("the cluster exists already; waiting for member %s to join it, by --join or: cluster join ADDR", s.Member)
	err = c.waitReady(ctx, cl)
	if x, ok := errors.AsType[*exitError](err); ok && x.next == api.NoClusterHint {
		return fail(exitGaveUp, "cluster join ADDR",
			"the cluster exists already, but member %s has not joined it after %s", s.Member, c.timeout)
	}
	return err
}
