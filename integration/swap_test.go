package integration

import (
	"fmt"
	"reflect"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// beforeSwaps is the last release in which no member inherits tokens.
var beforeSwaps = process.Release{Version: "0.6.1", Commit: "725d261c239ff9d352b0381fbb901ea8ee421f3d"}

// buildBeforeSwaps builds a program with the source of beforeSwaps, and returns its path.
func buildBeforeSwaps(t *testing.T, pkg string) string {
	t.Helper()
	source := t.TempDir()
	if err := beforeSwaps.CheckOutWith(source, "..", memberProgram+"/caller"); err != nil {
		t.Fatal(err)
	}
	return build(t, source, pkg)
}

// While half of the members have the release before swaps, both programs plan a join and a leave, and the
// change finishes under load. The same replacement is a swap once the upgrade is final.
func TestReplacementInMixedCluster(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	older, newer := buildBeforeSwaps(t, memberProgram), build(t, "..", memberProgram)
	c := startClusterWith(t, older, 4, process.Settings{Store: "pebble"}, nil)
	c.importRows(1000)
	upgradeMembers := func(members ...*process.Member) {
		for _, m := range members {
			c.restartWith(newer, m)
			c.awaitReady(m)
		}
	}
	upgradeMembers(c.members[1], c.members[3])
	c.startLoad()

	// First an older member receives, and then a newer one. Two of each program remain.
	for i, program := range []string{older, newer} {
		c.binary = program
		leaver := c.members[i]
		q := admin.ChangeRequest{Add: ids(c.join(1)), Remove: []string{leaver.ID}}
		byOlder, byNewer := c.planAt(c.members[2], q), c.planAt(c.members[3], q)
		if len(byNewer.Steps) != 2 || byNewer.Inherits != nil || !reflect.DeepEqual(rangesByStep(byOlder), rangesByStep(byNewer)) {
			t.Fatalf("got the steps %+v and %+v, want the same join and leave from both programs", byOlder.Steps, byNewer.Steps)
		}
		c.must(c.apply(q))
		c.awaitExit(leaver)
		c.awaitReady(c.members[i+1:]...) // a member with another placement or ring would have stopped
		c.awaitLoad(200)
	}

	upgradeMembers(c.members[2], c.members[4])
	expect(t, c, 0, fmt.Sprintf("cluster version %d, the newest", upgrade.Supported().Newest), "upgrade", "finalize", "--yes")
	c.swap(c.members[2])
	c.awaitLoad(200)
	c.verifyLoad(false)
}

func (c *cluster) planAt(m *process.Member, q admin.ChangeRequest) admin.ChangePlan {
	c.t.Helper()
	client := c.clientOf(c.url(m))
	defer client.Close()
	plan, err := api.PlanChange.Call(waitContext(c.t), client, q)
	c.must(err)
	return plan
}

// rangesByStep returns the steps of a plan without their estimates, which change under load.
func rangesByStep(plan admin.ChangePlan) (out []string) {
	for _, s := range plan.Steps {
		out = append(out, fmt.Sprint(s.Step, " ", s.Ranges))
	}
	return out
}

// swap replaces a member by a new one with the commands, and checks that the new one has inherited its tokens.
func (c *cluster) swap(leaver *process.Member) {
	c.t.Helper()
	heir := c.join(1)[0]
	expect(c.t, c, 0, heir.ID+" inherits the tokens of "+leaver.ID, "change", "plan", "--add", heir.ID, "--remove", leaver.ID)
	c.must(c.apply(admin.ChangeRequest{Add: []string{heir.ID}, Remove: []string{leaver.ID}}))
	c.awaitExit(leaver)
	p := c.placement()
	if ch := p.Changes()[0]; ch.Steps != 1 || membership.In(p.Base, leaver.ID) {
		c.t.Fatalf("got %d steps to %s, want one swap", ch.Steps, &p)
	}
	r, err := ring.New(p.Ring, p.Base)
	c.must(err)
	expect(c.t, c, 0, fmt.Sprintf("digest %016x", r.Digest()), "ring", "show")
}

// A Go client of the release before swaps computes another ring after one. Its calls and watches still
// work, whether it was connected before or connects afterwards.
func TestOlderClientAfterSwap(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	caller, program := buildBeforeSwaps(t, memberProgram+"/caller"), build(t, "..", memberProgram)
	for _, when := range []string{"before", "afterwards"} {
		t.Run(when, func(t *testing.T) {
			c := startClusterWith(t, program, 4, process.Settings{}, nil)
			if when == "afterwards" {
				c.swap(c.members[0])
			}
			client := startCaller(c, caller)
			client.awaitRounds()
			if when == "before" {
				c.swap(c.members[0])
			}
			for range 10 { // each round has new keys, so some go to a member that does not own them
				client.awaitRounds()
			}
			client.finish()
		})
	}
}
