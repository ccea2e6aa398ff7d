package balance

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// model is a cluster whose members report their calls with the noise of a sample.
type model struct {
	t        *testing.T
	random   *rand.Rand
	p        membership.Placement
	balancer Balancer
	rates    []float64 // of the keys "0", "1" and so on, in calls per second
	rounds   int       // that have moved keys
}

const (
	modelKeys    = 10_000
	modelHandler = 1e-3 // seconds
)

func newModel(t *testing.T, members int, seed uint64) *model {
	m := &model{t: t, random: rand.New(rand.NewPCG(seed, 1))}
	m.apply(membership.Command{Init: &membership.Init{ClusterID: "c", Ring: ring.Params{Hash: ring.HashV1, VNodes: 256}, Replicas: 3,
		ClusterVersion: upgrade.Steering}})
	var ids []string
	for i := range members {
		id := fmt.Sprint("m", seed, "-", i)
		ids = append(ids, id)
		m.apply(membership.Command{Register: &membership.Register{Types: []membership.Type{{Name: "t"}},
			Member: membership.Member{ID: id, Incarnation: 1, Address: id, Weight: 1}}})
	}
	m.apply(membership.Command{Change: &membership.ChangeCommand{Add: ids}})
	return m
}

func (m *model) apply(c membership.Command) {
	m.t.Helper()
	var r membership.Result
	if m.p, r = membership.Apply(m.p, c); r.Code != membership.CodeOK {
		m.t.Fatalf("got %s: %s", r.Code, r.Text)
	}
}

// setRates spreads calls over the keys by Zipf's law with an exponent. 0 is uniform.
func (m *model) setRates(callsPerSecond, exponent float64) {
	m.rates = make([]float64, modelKeys)
	sum := 0.0
	for i := range m.rates {
		m.rates[i] = math.Pow(float64(i+1), -exponent)
		sum += m.rates[i]
	}
	for i := range m.rates {
		m.rates[i] *= callsPerSecond / sum
	}
}

// keysByOwner returns the numbers of each member's keys, the hottest first.
func (m *model) keysByOwner() map[string][]int {
	layout, _ := m.p.Layout()
	keys := map[string][]int{}
	for i := range m.rates {
		token := ring.KeyToken(ring.HashV1, "t", fmt.Sprint(i))
		id := m.p.OwnerAt(token, "t", layout.Replicas(token, 3))
		keys[id] = append(keys[id], i)
	}
	for _, own := range keys {
		slices.SortStableFunc(own, func(a, b int) int { return cmp.Compare(m.rates[b], m.rates[a]) })
	}
	return keys
}

func (m *model) rateOf(keys []int) (sum float64) {
	for _, i := range keys {
		sum += m.rates[i]
	}
	return sum
}

// excess returns the true load of the busiest member, as a multiple of the least possible one.
func (m *model) excess() float64 {
	var busiest, total float64
	for _, keys := range m.keysByOwner() {
		busiest = max(busiest, m.rateOf(keys))
		total += m.rateOf(keys)
	}
	return busiest / max(total/float64(len(m.p.Base)), slices.Max(m.rates))
}

// measure returns a rate as a count over 10 seconds would show it.
func (m *model) measure(rate float64) float64 {
	return rate + m.random.NormFloat64()*math.Sqrt(rate/10)
}

func (m *model) run(d time.Duration) {
	keys := m.keysByOwner()
	for range d / Interval {
		var members []admin.MemberUsage
		weights := map[string]int{}
		for _, x := range m.p.Base {
			rate := m.measure(m.rateOf(keys[x.ID]))
			u := admin.MemberUsage{ID: x.ID, Types: []admin.TypeUsage{{Type: "t", Work: admin.Work{Rate: rate, HandlerTime: rate * modelHandler}}}}
			for _, i := range keys[x.ID][:min(len(keys[x.ID]), 32)] {
				if rate := m.measure(m.rates[i]); rate > 0.4 {
					u.Hot = append(u.Hot, admin.HotKey{Type: "t", Key: fmt.Sprint(i), Rate: rate, HandlerTime: rate * modelHandler})
				}
			}
			members = append(members, u)
			if !m.p.IsCordoned(x.ID) {
				weights[x.ID] = x.Weight
			}
		}
		SetLoads(members)
		SetLoadShares(members, weights)
		if moves := m.balancer.Step(new(m.p), members); moves != nil {
			m.apply(membership.Command{Steer: &membership.Steer{Balance: moves}})
			m.rounds++
			keys = m.keysByOwner()
		}
	}
}

func TestBalancerEvensOutAndRests(t *testing.T) {
	for _, members := range []int{3, 6, 9} {
		for seed := range testenv.ByTier[uint64](1, 2, testenv.Size[uint64](5, 100)) {
			m := newModel(t, members, seed)
			m.setRates(2000, 0.99)
			before := m.excess()
			m.run(5 * time.Minute)
			after, rounds := m.excess(), m.rounds
			m.run(time.Hour)
			t.Logf("%d members: from %.2f to %.2f in %d rounds", members, before, after, rounds)
			isBorderline := rounds == 0 && before > settledExcess // noise decides when such a cluster begins
			if after > 1.15 || m.rounds > rounds && !isBorderline {
				t.Errorf("%d members, seed %d: got %.2f times the least load and %d later rounds, want at most 1.15 and none",
					members, seed, after, m.rounds-rounds)
			}
		}
	}
}

func TestBalancerLeavesAlone(t *testing.T) {
	for name, run := range map[string]func(*model){
		"uniform": func(m *model) { m.setRates(20_000, 0); m.run(10 * time.Minute) },
		"idle":    func(m *model) { m.setRates(0, 0); m.run(10 * time.Minute) },
		"light":   func(m *model) { m.setRates(200, 0.99); m.run(10 * time.Minute) },
		"changing": func(m *model) {
			m.setRates(2000, 0.99)
			for range 7 {
				m.random.Shuffle(modelKeys, func(i, j int) { m.rates[i], m.rates[j] = m.rates[j], m.rates[i] })
				m.run(Interval)
			}
		},
	} {
		m := newModel(t, 9, 1)
		run(m)
		if m.rounds > 0 {
			t.Errorf("%s: got the moves %+v, want none", name, m.p.Steering)
		}
	}
}

// One tenant makes a third of the calls. It gets a member of its own, until it has cooled.
func TestBalancerReservesAndReleases(t *testing.T) {
	m := newModel(t, 5, 1)
	m.setRates(2000, 0)
	m.rates[0] = 1000
	m.run(5 * time.Minute)
	if got := m.excess(); got > 1.01 || len(m.p.Steering.Reserved) != 1 {
		t.Errorf("got %.2f times the least load with %+v, want 1 and one reserved member", got, m.p.Steering)
	}
	m.setRates(2000, 0)
	m.run(3 * time.Minute)
	if len(m.p.Steering.Reserved) > 0 {
		t.Errorf("got the reserved members %v after the key has cooled, want none", m.p.Steering.Reserved)
	}
}

func TestBalancerNeverOverrulesAnOperator(t *testing.T) {
	m := newModel(t, 3, 1)
	m.setRates(2000, 0.99)
	busy, cordoned := m.p.Base[0].ID, m.p.Base[1].ID
	m.apply(membership.Command{Steer: &membership.Steer{Cordon: cordoned}})
	for _, key := range []string{"0", "1", "2", "3"} {
		m.apply(membership.Command{Steer: &membership.Steer{Prefer: new(membership.NewPreference("t", key, busy))}})
	}
	m.run(5 * time.Minute)
	keys := m.keysByOwner()
	if m.rounds == 0 || !slices.Equal(keys[busy][:4], []int{0, 1, 2, 3}) || len(keys[cordoned]) > 0 {
		t.Errorf("got %d rounds, the keys %v on the named owner and %d on the cordoned member; want some, 0 to 3, and none",
			m.rounds, keys[busy][:4], len(keys[cordoned]))
	}
	m.apply(membership.Command{Steer: &membership.Steer{DisableBalancer: true}})
	if got := len(m.p.Steering.Preferences); got != 4 {
		t.Errorf("got %d preferences after the balancer was disabled, want the operator's 4", got)
	}
}

// Among few members, a reservation would leave the others busier than the reserved member was.
func TestBalancerNeverRaisesThePeak(t *testing.T) {
	for _, members := range []int{2, 3, 4} {
		for _, hot := range [][]float64{{0.25}, {0.2, 0.2}, {0.3, 0.15}, {0.2, 0.2, 0.2}, {0.6}} {
			m := newModel(t, members, 1)
			cold := 1.0
			for _, part := range hot {
				cold -= part
			}
			m.setRates(4000*cold, 0)
			for i, part := range hot {
				m.rates[m.keysByOwner()[m.p.Base[i%members].ID][i]] = 4000 * part
			}
			before := m.excess()
			m.run(5 * time.Minute)
			after, rounds := m.excess(), m.rounds
			m.run(5 * time.Minute)
			if after > before+0.01 || m.rounds > rounds {
				t.Errorf("%d members, hot keys %v: from %.2f to %.2f times the least load, and %d later rounds",
					members, hot, before, after, m.rounds-rounds)
			}
		}
	}
}
