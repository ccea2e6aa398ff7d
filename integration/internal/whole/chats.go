package whole

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/logs"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/syncx"
)

const (
	chatType = "chat"
	// chatAuthors is the number of keys of entries. An offset tells its author.
	chatAuthors = 5
	// keptPosts is the most that a trim leaves. They fill about two segments.
	keptPosts = 40
)

// chat has a log, and what that log must hold. Both change in one commit, so a state is the model of its log,
// whichever calls have failed and whatever was restored.
type chat struct {
	Posts actor.Log[chatPost]
	Model chatModel
}

// chatModel describes a log at one commit.
type chatModel struct {
	IDs     []int64 // of all posts, by offset; negative after a redaction
	First   int
	Created string // the generation of the first append
	// Generation is set only in answers, because a restore changes it. It is "" if there is no log.
	Generation string
}

// chatPost is an entry. Its ID differs for each run of a handler.
type chatPost struct {
	ID, PreviousID int64
	Text           string
}

var lastPostID atomic.Int64

// postText is how the text of a post begins.
func postText(id int64) string { return fmt.Sprintf("<post %d>", id) }

// generationOf returns the part of a cursor that changes when its log is created or restored.
func generationOf(cursor string) string {
	generation, _, _ := strings.Cut(cursor, "-")
	return generation
}

type chatAction int

const (
	keepChat chatAction = iota
	trimChat
	redactPost
	redactAuthor
	failChat // the handler returns an error
	clearChat
	deleteChat
	expireChat
)

// chatEdit appends posts, and then does something else in the same handler.
type chatEdit struct {
	Sizes  []int
	Action chatAction
	Back   int // selects an offset, counted from the end
}

func drawChatEdit(r *rand.Rand) chatEdit {
	e := chatEdit{Back: r.IntN(keptPosts)}
	for range pick(r, 0, 1, 1, 1, 3) {
		e.Sizes = append(e.Sizes, pick(r, 0, 0, 0, 200, 200, 4_000, 4_000, 20_000, pick(r, 40_000, 300_000)))
	}
	e.Action = pick(r, keepChat, keepChat, keepChat, keepChat, redactPost, pick(r, trimChat, redactAuthor, failChat))
	if r.IntN(50) == 0 {
		e.Action = pick(r, clearChat, deleteChat, expireChat)
	}
	return e
}

func (c *chat) model() chatModel {
	m := c.Model
	if c.Posts.Next() > 0 {
		m.Generation = generationOf(c.Posts.Cursor())
	}
	return m
}

func (c *chat) append(ctx context.Context, size int) error {
	m, p := &c.Model, chatPost{ID: lastPostID.Add(1)}
	p.Text = postText(p.ID) + strings.Repeat(" ", size)
	if n := len(m.IDs); n > 0 {
		p.PreviousID = max(m.IDs[n-1], -m.IDs[n-1])
	}
	offset, err := c.Posts.Append(ctx, fmt.Sprint(len(m.IDs)%chatAuthors), p)
	if offset == 0 {
		m.Created = generationOf(c.Posts.Cursor())
	}
	m.IDs = append(m.IDs, p.ID)
	return err
}

func editChat(ctx context.Context, c *chat, e chatEdit) (_ chatModel, err error) {
	for _, size := range e.Sizes {
		if err := c.append(ctx, size); err != nil {
			return chatModel{}, err
		}
	}
	m := &c.Model
	if len(m.IDs) == 0 {
		return c.model(), nil
	}
	offset := max(len(m.IDs)-1-e.Back, 0)
	switch e.Action {
	case trimChat:
		m.First = max(m.First, offset)
		c.Posts.Trim(uint64(offset))
	case redactPost:
		m.IDs[offset] = min(m.IDs[offset], -m.IDs[offset])
		err = c.Posts.Redact(uint64(offset))
	case redactAuthor:
		for i := offset % chatAuthors; i < len(m.IDs); i += chatAuthors {
			m.IDs[i] = min(m.IDs[i], -m.IDs[i])
		}
		err = c.Posts.RedactKey(fmt.Sprint(offset % chatAuthors))
	case failChat:
		err = errRefused
	case clearChat:
		*c = chat{}
	case deleteChat:
		actor.Current(ctx).Delete()
		return chatModel{}, nil
	case expireChat:
		actor.ExpireAt(ctx, actor.Now(ctx).Add(time.Second))
	}
	return c.model(), err
}

// chatProgram is the type of chats in one schema version.
type chatProgram struct {
	typ   *actor.Type[chat]
	posts *actor.LogReader[chatPost]
	edit  *actor.Method[chatEdit, chatModel]
	get   *actor.Method[actor.None, chatModel]
}

var chatPrograms = [...]chatProgram{newChatProgram(0), newChatProgram(1)}

func newChatProgram(schema int) chatProgram {
	o := actor.Options[chat]{SchemaVersion: schema, Idle: time.Second}
	if schema > 0 {
		o.Migrate = func(*actor.PreviousState, *chat) error { return nil }
	}
	typ := actor.NewType(chatType, o)
	return chatProgram{typ: typ, edit: actor.Handle(typ, "edit", editChat),
		posts: actor.LogOf(typ, func(c *chat) *actor.Log[chatPost] { return &c.Posts }),
		get:   actor.Query(typ, "get", func(_ context.Context, c *chat, _ actor.None) (chatModel, error) { return c.model(), nil })}
}

// chatKey returns the key of the chat that is used from a phase on. A declared loss may take segments, so
// another chat follows it.
func chatKey(p phase) string { return fmt.Sprint("c", p.losses) }

// editChats changes, saves and restores the chat until ctx ends. It reads a part of the log after some changes.
func (f *featureRun) editChats(ctx context.Context) {
	r := f.newChatReader(0)
	w := &worker{f: f, rnd: r.rnd}
	var saved []raw.SavedKey
	for syncx.Sleep(ctx, f.script.WorkerPause*time.Duration(1+r.rnd.IntN(3))) {
		n := f.node(r.rnd.Int())
		if n == nil {
			continue
		}
		w.key = r.useCurrentChat()
		if !slices.ContainsFunc(saved, func(k raw.SavedKey) bool { return k.Key == w.key }) {
			saved = nil
		}
		if r.rnd.IntN(20) > 0 {
			var m chatModel
			err := w.call(n, "edit the chat", func(ctx context.Context, a actor.Asker) (err error) {
				m, err = chatPrograms[0].edit.Ask(ctx, a, w.key, drawChatEdit(r.rnd))
				return err
			})
			if err == nil && r.rnd.IntN(3) == 0 {
				r.readSome(ctx, pick[actor.Asker](r.rnd, n, f.client), m)
			}
			continue
		}
		switch now, err := f.saveChat(n, w.key); {
		case err != nil:
		case saved == nil || r.rnd.IntN(2) == 0:
			saved = now
		default:
			f.restore(saved, restore.Options{Type: chatType, Key: pick(r.rnd, "", w.key), Overwrite: r.rnd.IntN(4) > 0})
		}
	}
}

// saveChat returns a snapshot of a chat, followed by its segments.
func (w *world) saveChat(n *chainmail.Node, key string) (saved []raw.SavedKey, _ error) {
	ctx, done := context.WithTimeout(context.Background(), defaultTimeout)
	defer done()
	keys, err := takeSnapshot(ctx, n, chatType, chatType+protocol.SegmentSuffix)
	for _, k := range keys {
		if strings.HasPrefix(k.Key, logs.SegmentPrefix(key)) {
			saved = append(saved, k)
		} else if k.Key == key {
			saved = slices.Insert(saved, 0, k)
		}
	}
	return saved, err
}

// checkDelivered returns an error if the chat, which is the first of the saved keys, has messages.
func checkDelivered(saved []raw.SavedKey) error {
	for _, k := range saved[:min(1, len(saved))] {
		for page := range k.Pages {
			if strings.HasPrefix(page, protocol.MessagePrefix) {
				return fmt.Errorf("%s/%s still has the page %q", k.Type, k.Key, page)
			}
		}
	}
	return nil
}

// checkChat waits until the chat has no messages. Then the stored segments must be those that it lists, none may
// have a redacted text, and reads in both directions must find all posts.
func (w *world) checkChat() {
	r := w.newChatReader(0)
	key, n := r.useCurrentChat(), w.newest()
	var m chatModel
	var saved []raw.SavedKey
	if !w.retry("deliver the messages of the chat", dueTimeout, func(ctx context.Context) (err error) {
		if m, err = chatPrograms[0].get.Ask(ctx, n, key, actor.None{}); err == nil {
			saved, err = w.saveChat(n, key)
		}
		return cmp.Or(err, checkDelivered(saved))
	}) {
		return
	}
	listed, stored := map[string]bool{}, map[string]bool{}
	for _, k := range saved {
		for page, data := range k.Pages {
			if number, isListed := strings.CutPrefix(page, logs.PagePrefix("Posts")+"s"); isListed {
				listed[logs.SegmentKey(protocol.Key{Name: key}, "Posts", binary.BigEndian.Uint64([]byte(number))).Name] = true
			}
			if page == "@owner" {
				stored[k.Key] = true
			}
			for _, id := range m.IDs {
				if id < 0 && bytes.Contains(data, []byte(postText(-id))) {
					w.found.add("redaction", "%s/%s still has the redacted post %d", k.Type, k.Key, -id)
				}
			}
		}
	}
	if !maps.Equal(stored, listed) {
		w.found.add("segments", "%s/%s has the segments %v, and lists %v", chatType, key, stored, listed)
	}
	for _, d := range []logs.Direction{logs.Forward, logs.Backward} {
		r.read(context.Background(), &logRead{through: n, direction: d, before: m, timeout: time.Minute})
	}
}
