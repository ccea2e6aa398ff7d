package shop

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chainmail/actor"
	"chainmail/rpc"
	"chainmail/topic"
)

// Profile is the indexed part of an account.
type Profile struct {
	Mail, City string
	Born       int
}

// Account is a state with plain fields, indexes and a change feed.
type Account struct {
	Profile Profile
	Balance int
}

// ErrOverdrawn is the error of a deposit that would make a balance negative.
var ErrOverdrawn = errors.New("overdrawn")

// The type of accounts, with its indexes, its feed and its methods.
var (
	Accounts = actor.NewType("account", actor.Options[Account]{Errors: map[uint16]error{7: ErrOverdrawn}})
	ByMail   = actor.Unique(Accounts, "mail", func(a *Account) []string { return []string{a.Profile.Mail} })
	ByCity   = actor.Index(Accounts, "city", func(a *Account) []string { return []string{a.Profile.City} })
	ByYear   = actor.Index(Accounts, "born", func(a *Account) []int { return []int{a.Profile.Born} })

	AccountChanges = topic.NewFeed("account-changes", Accounts, topic.Options{Partitions: 1})

	GetAccount = actor.Getter(Accounts)
	SetProfile = actor.Handle(Accounts, "set", func(_ context.Context, a *Account, p Profile) (actor.None, error) {
		a.Profile = p
		return actor.None{}, nil
	})
	Deposit = actor.Handle(Accounts, "deposit", func(_ context.Context, a *Account, amount int) (int, error) {
		if a.Balance+amount < 0 {
			return 0, ErrOverdrawn
		}
		a.Balance += amount
		return a.Balance, nil
	})
	Close = actor.Handle(Accounts, "close", func(ctx context.Context, _ *Account, _ actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, nil
	})
)

// Visit is a state whose pages have annotations from cluster version 2 on.
type Visit struct {
	At     time.Time
	Guests any
}

// The type of visits, and its methods. Book takes the name of a time zone.
var (
	Visits = actor.NewType("visit", actor.Options[Visit]{})
	Book   = actor.Handle(Visits, "book", func(_ context.Context, v *Visit, zone string) (actor.None, error) {
		location, err := time.LoadLocation(zone)
		if err == nil {
			*v = Visit{At: time.Date(2027, time.March, 1, 0, 0, 0, 0, location), Guests: 3}
		}
		return actor.None{}, err
	})
	// PostponeLater replaces a visit after Delay, by a message that has annotations from cluster version 5 on.
	PostponeLater = actor.Handle(Visits, "postpone-later", func(ctx context.Context, _ *Visit, to Visit) (actor.None, error) {
		return actor.None{}, actor.Send(ctx, postpone, actor.Current(ctx).Key(), to, actor.Delay(Delay))
	})
	postpone = actor.Handle(Visits, "postpone", func(_ context.Context, v *Visit, to Visit) (actor.None, error) {
		*v = to
		return actor.None{}, nil
	})
	DescribeVisit = actor.Query(Visits, "describe", func(_ context.Context, v *Visit, _ actor.None) (string, error) {
		return fmt.Sprintf("%s in %s, %T %[3]v", v.At.Format(time.DateTime), v.At.Location(), v.Guests), nil
	})
)

// Journal is a state with containers and a schema version. It records the messages, reminders and
// events that it gets.
type Journal struct {
	Lines actor.List[string]
	Words actor.Map[string, int]
	Years actor.Map[int, string]
	Scan  actor.Blob
}

// Contents has the containers of a Journal as plain values.
type Contents struct {
	First uint64 // the index of the first line
	Lines []string
	Words map[string]int
	Years map[int]string
	Scan  []byte
}

// Letter asks a journal to send Lines to another one, each as a durable message.
type Letter struct {
	To      string
	Lines   []string
	Delay   time.Duration
	Replies bool // record each answer or failure
}

// These lines have a special meaning for Write.
const (
	LineThatWaits  = "waits"  // is unavailable while the World is closed
	LineThatDies   = "dies"   // is rejected while the World is closed
	LineThatBreaks = "breaks" // is always rejected
)

// The type of journals, and its methods.
var (
	Journals = actor.NewType("journal", actor.Options[Journal]{
		SchemaVersion: 3,
		Migrate: func(old *actor.PreviousState, _ *Journal) error {
			return fmt.Errorf("no journal was stored with schema version %d", old.SchemaVersion)
		},
	})

	// Write appends a line, with its sender and its metadata. It answers with the number of lines.
	Write = actor.Handle(Journals, "write", write)
	// Read returns all that a journal has.
	Read = actor.Query(Journals, "read", read)
	// Fill writes to all containers, and then drops the lines before Contents.First.
	Fill = actor.Handle(Journals, "fill", fill)
	// Post sends a Letter.
	Post = actor.Handle(Journals, "post", post)
	// Plan sets three reminders that write lines. Its message is the cron expression of the third.
	Plan = actor.Handle(Journals, "plan", plan)

	onReply = actor.Handle(Journals, "on-reply", func(ctx context.Context, j *Journal, lines int) (int, error) {
		return write(ctx, j, fmt.Sprint("reply ", lines))
	})
	onFailure = actor.Handle(Journals, "on-failure", func(ctx context.Context, j *Journal, line string) (int, error) {
		return write(ctx, j, "failure of "+line)
	})
)

// Zone is the time zone of all cron expressions. It is always nine hours ahead of UTC.
const Zone = "Asia/Tokyo"

func write(ctx context.Context, j *Journal, line string) (int, error) {
	closed := worldOf(ctx).checkOpen()
	switch {
	case line == LineThatWaits && closed != nil:
		return 0, closed
	case line == LineThatDies && closed != nil, line == LineThatBreaks:
		return 0, fmt.Errorf("the line is torn: %w", rpc.ErrRejected)
	}
	if from, ok := actor.Received(ctx); ok {
		line += " from " + from.Type + "/" + from.Key
	}
	if user := actor.Metadata(ctx)["user"]; user != "" {
		line += " for " + user
	}
	j.Lines.Append(line)
	return j.Lines.Len(), nil
}

func read(_ context.Context, j *Journal, _ actor.None) (Contents, error) {
	c := Contents{First: j.Lines.First(), Words: map[string]int{}, Years: map[int]string{}, Scan: j.Scan.Bytes()}
	for _, line := range j.Lines.All() {
		c.Lines = append(c.Lines, line)
	}
	for word, count := range j.Words.All() {
		c.Words[word] = count
	}
	for year, event := range j.Years.All() {
		c.Years[year] = event
	}
	return c, nil
}

func fill(_ context.Context, j *Journal, c Contents) (actor.None, error) {
	j.Lines.Append(c.Lines...)
	j.Lines.Trim(c.First)
	for word, count := range c.Words {
		j.Words.Set(word, count)
	}
	for year, event := range c.Years {
		j.Years.Set(year, event)
	}
	j.Scan.Set(c.Scan)
	return actor.None{}, nil
}

func post(ctx context.Context, _ *Journal, l Letter) (actor.None, error) {
	var options []actor.SendOption
	if l.Delay > 0 {
		options = append(options, actor.Delay(l.Delay))
	}
	if l.Replies {
		options = append(options, actor.ReplyTo(onReply), actor.OnFailure(onFailure))
	}
	ctx = actor.WithMetadata(ctx, map[string]string{"user": "ada"})
	for _, line := range l.Lines {
		if err := actor.Send(ctx, Write, l.To, line, options...); err != nil {
			return actor.None{}, err
		}
	}
	return actor.None{}, nil
}

func plan(ctx context.Context, _ *Journal, expression string) (actor.None, error) {
	due := actor.Now(ctx).Add(Delay)
	return actor.None{}, errors.Join(
		actor.Remind(ctx, "once", due, 0, Write, "once"),
		actor.Remind(ctx, "often", due, Delay, Write, "often"),
		actor.Cron(ctx, "daily", expression, Zone, Write, "daily"))
}

// Session is a state that expires.
type Session struct{ User string }

// The type of sessions, and its methods. That of a guest expires at a fixed time, after twice the TTL.
var (
	Sessions   = actor.NewType("session", actor.Options[Session]{TTL: Delay})
	GetSession = actor.Getter(Sessions)
	LogIn      = actor.Handle(Sessions, "log-in", func(ctx context.Context, s *Session, user string) (actor.None, error) {
		s.User = user
		if user == "guest" {
			actor.ExpireAt(ctx, actor.Now(ctx).Add(2*Delay))
		}
		return actor.None{}, nil
	})
)

// Device is the state of a pinned key.
type Device struct{ Pages int }

// The type of devices, and its method, which answers with the total.
var (
	Devices = actor.NewType("device", actor.Options[Device]{Pinned: true})
	Print   = actor.Handle(Devices, "print", func(_ context.Context, d *Device, pages int) (int, error) {
		d.Pages += pages
		return d.Pages, nil
	})
)

// Mill is a state in JSON, with background work.
type Mill struct{ Grain string }

// The type of mills, and the method that starts one. A mill waits for the World, and then tells
// the journal with its own key what it has ground.
var (
	Mills = actor.NewType("mill", actor.Options[Mill]{Codec: actor.JSON, Run: grind})
	Load  = actor.Handle(Mills, "load", func(_ context.Context, m *Mill, grain string) (actor.None, error) {
		m.Grain = grain
		return actor.None{}, nil
	})
)

func grind(ctx context.Context, self *actor.Self[Mill]) error {
	if err := worldOf(ctx).awaitOpen(ctx); err != nil {
		return err
	}
	return self.Do(ctx, func(ctx context.Context, m *Mill) error {
		grain := m.Grain
		if grain == "" { // Run starts again if its end was not committed
			return nil
		}
		m.Grain = ""
		return actor.Send(ctx, Write, self.Key(), grain)
	})
}

// Sale is an event.
type Sale struct {
	Item    string
	Receipt []byte // makes some events so large that they move into a segment
}

// The topic of sales, and the handler of its subscribers. The subscriber "slow" waits for the World.
var (
	Sales  = topic.New[Sale]("sales", topic.Options{Partitions: 2})
	OnSale = topic.Handle(Sales, Journals, func(ctx context.Context, j *Journal, e topic.Event[Sale]) error {
		if err := worldOf(ctx).checkOpen(); err != nil && actor.Current(ctx).Key() == "slow" && e.Offset > 0 {
			return err
		}
		j.Lines.Append(fmt.Sprintf("%d:%d %s %s", e.Partition, e.Offset, e.Key, e.Value.Item))
		return nil
	})
)
