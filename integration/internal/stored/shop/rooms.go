package shop

import (
	"context"
	"errors"

	"chainmail/actor"
)

// Room is a state with a log, which needs cluster version 3.
type Room struct{ Remarks actor.Log[Remark] }

// Remark is an entry of a log.
type Remark struct {
	Author, Text string
	Picture      []byte // makes some entries so large that they move into segments
}

// Moderation says what to remove from the log of a room.
type Moderation struct {
	Before  uint64   // trims the entries before this offset
	Offsets []uint64 // redacts these entries
	Authors []string // redacts all their entries
}

// The type of rooms, the reader of their logs, and their methods.
var (
	Rooms   = actor.NewType("room", actor.Options[Room]{})
	Remarks = actor.LogOf(Rooms, func(r *Room) *actor.Log[Remark] { return &r.Remarks })

	// Say answers with the offset of the new entry.
	Say = actor.Handle(Rooms, "say", func(ctx context.Context, r *Room, remark Remark) (uint64, error) {
		return r.Remarks.Append(ctx, remark.Author, remark)
	})
	Moderate = actor.Handle(Rooms, "moderate", func(_ context.Context, r *Room, m Moderation) (_ actor.None, err error) {
		r.Remarks.Trim(m.Before)
		for _, offset := range m.Offsets {
			err = errors.Join(err, r.Remarks.Redact(offset))
		}
		for _, author := range m.Authors {
			err = errors.Join(err, r.Remarks.RedactKey(author))
		}
		return actor.None{}, err
	})
	CloseRoom = actor.Handle(Rooms, "close", func(ctx context.Context, _ *Room, _ actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, nil
	})
)
