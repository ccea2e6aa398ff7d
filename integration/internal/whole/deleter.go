package whole

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/internal/actors/kinds"
)

// deleter writes and deletes a few keys, and repeats old writes. A write has one stamp. A second
// stamp shows that the write was run twice.
type deleter struct {
	w   *world
	id  int
	rnd *rand.Rand // separate, so that the deleter does not change what its caller draws
	old []sentPut
}

type sentPut struct {
	to    *register
	write *write
}

func newDeleter(w *world, id int) *deleter {
	return &deleter{w: w, id: id, rnd: rand.New(rand.NewPCG(w.script.Seed, uint64(1000+id)))}
}

// step deletes a key, or sends a new or an old put and then reads the key.
func (d *deleter) step(m *member) {
	kv, to := m.node.KV(), pick(d.rnd, d.w.deleted...)
	var p sentPut
	switch k := d.rnd.IntN(4); {
	case k == 0:
		d.call(m, to, func(ctx context.Context) error { _, err := kv.Delete(ctx, to.key); return err })
		return
	case k == 1 || len(d.old) == 0 || !d.w.script.Keyed:
		p = sentPut{to, &write{name: fmt.Sprintf("d%d.%d", d.id, len(d.old))}}
		d.old = append(d.old, p)
		to.begin(p.write)
	default:
		p = d.old[d.rnd.IntN(len(d.old))]
		to = p.to
	}
	value, stamp := p.write.value(), ""
	put := func(ctx context.Context) (err error) {
		stamp, err = kv.Put(ctx, to.key, value, d.w.script.withKey(p.write.name))
		return err
	}
	get := func(ctx context.Context) (err error) { value, stamp, err = kv.Get(ctx, to.key); return err }
	for _, f := range []func(context.Context) error{put, get} {
		if d.call(m, to, f) == nil {
			if err := to.read(bound{}, value, stamp, nil); err != nil {
				d.w.found.add("repeated", "after deletes: %v", err)
			}
		}
	}
}

// call makes a call and records it in the model of the limits. The call may fail.
func (d *deleter) call(m *member, r *register, f func(ctx context.Context) error) error {
	ctx, done := context.WithTimeout(context.Background(), defaultTimeout)
	defer done()
	sent, deadline := d.w.limitModel.begin(m.node, valueOverhead, kinds.KV+"/"+r.key), time.Now().Add(defaultTimeout)
	err := f(ctx)
	d.w.limitModel.end(sent, deadline, err)
	return err
}
