package shop

import (
	"context"
	"fmt"
	"time"

	"chainmail/actor"
)

// Facts are the values of a set that are random or depend on the time, as the release that wrote the
// set has reported them. They are stored as JSON, and have no type of Chainmail.
type Facts struct {
	Began        time.Time         `json:"began"`        // before the first key was written
	Ended        time.Time         `json:"ended"`        // after the members were killed
	Change       string            `json:"change"`       // the ID of the running change
	Incarnations map[string]uint64 `json:"incarnations"` // by member
	StepIDs      map[string]string `json:"step_ids"`     // see World.StepIDs
	Histories    map[string]string `json:"histories"`    // see Histories
	Stamp        string            `json:"stamp"`        // of kv/greeting
	LockToken    uint64            `json:"lock_token"`
	TakenID      uint64            `json:"taken_id"` // with TakenToken, the receipt of an item of the queue
	TakenToken   uint64            `json:"taken_token"`
	HasVisit     bool              `json:"has_visit"`    // from 0.2.0 on
	HasErasures  bool              `json:"has_erasures"` // from 0.5.0 on
	HasVersion5  bool              `json:"has_version5"` // from 0.7.0 on
	// LogCursor is that of offset 6 of room/lobby. It is "" in the sets from before logs.
	LogCursor string `json:"log_cursor"`
}

// Histories describes each order and each of its steps, by names such as "order/ada step pay". It
// leaves out what changes while the World is closed. Sets have these texts, so a further detail
// needs a name of its own.
func Histories(ctx context.Context, a actor.Asker) (map[string]string, error) {
	texts := map[string]string{}
	format := func(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }
	for info, err := range Orders.List(ctx, a, "") {
		if err != nil {
			return nil, err
		}
		run, err := Orders.Describe(ctx, a, info.ID)
		if err != nil {
			return nil, err
		}
		texts["order/"+run.ID] = fmt.Sprintf("version %d, from %s to %s, %d skipped, input %s, output %s",
			run.Version, format(run.Started), format(run.Ended), run.Skipped, string(run.Input), string(run.Output))
		for _, step := range run.Steps {
			text := fmt.Sprintf("%s of %q, from %s", step.Kind, step.Target, format(step.Started))
			if step.Status.HasEnded() {
				text += fmt.Sprintf(" to %s, %d attempts, result %s", format(step.Ended), step.Attempts, string(step.Result))
			}
			texts["order/"+run.ID+" step "+step.Name] = text
		}
	}
	return texts, nil
}
