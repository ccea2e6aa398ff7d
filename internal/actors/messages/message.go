package messages

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// Message is a durable message, as its sender stores it.
type Message struct {
	At       due.Wall // when it enters or has entered its queue; of a dead letter: when it failed
	ID       string   // unique for its sender
	To       protocol.Key
	Method   string
	Body     []byte
	Metadata string
	TTL      time.Duration // see protocol.Request
	// IsExternal is set if the message is sent for somebody outside the program; see protocol.Request.
	IsExternal bool

	// ReplyTo and OnFailure are methods of the sender, or "". ReplyTo is sent the answer. OnFailure is
	// sent Body if the message fails. Without OnFailure, it becomes a dead letter.
	ReplyTo, OnFailure string
	// Origin is set in a message to ReplyTo or OnFailure. It is the receiver of the original message.
	Origin protocol.Key
	// Cause and CauseCode are set in a message to OnFailure. They are the Text and the AppCode of the
	// original message's Outcome.
	Cause     string
	CauseCode uint16
	// Tag is chosen by the sender, and is copied to the message to ReplyTo or OnFailure. Equal messages
	// with one Tag repeat each other, and share one dead letter.
	Tag   string
	Error string // of a dead letter: its own error
}

func (m *Message) code(c *coder) {
	fixed(c, &m.At)
	c.text(&m.ID, &m.To.Type, &m.To.Name, &m.Method, &m.Metadata, &m.ReplyTo, &m.OnFailure)
	c.text(&m.Origin.Type, &m.Origin.Name, &m.Cause, &m.Tag, &m.Error)
	number(c, &m.CauseCode)
	number(c, &m.TTL)
	c.flag(&m.IsExternal)
	c.bytes(&m.Body)
}

// forVersion returns m without the fields that are newer than a cluster version.
func (m Message) forVersion(cluster int) (older Message) {
	decode(encodeFor(&m, cluster), &older) // cannot fail
	return older
}

// crashMark ends the Cause of a message that was given up because its handler seems to kill the
// process. It is a part of the stored format, which has no code for that case. Never reword it.
const crashMark = "the process ended or the key moved during the last one"

// HasCrashed reports whether m tells OnFailure that the handler of the original message seems to
// kill its process.
func (m *Message) HasCrashed() bool {
	return m.CauseCode == protocol.AppPanic && strings.HasSuffix(m.Cause, crashMark)
}

// Outcome is the answer or error with which a receiver has handled a durable message. It is
// reported back to the sender.
type Outcome struct {
	ID      string // of the message
	AppCode uint16 // as in protocol.Result; 0 means success
	Text    string
	Body    []byte
}

func (o *Outcome) code(c *coder) {
	c.text(&o.ID, &o.Text)
	number(c, &o.AppCode)
	c.bytes(&o.Body)
}

// cursor is a receiver's stored progress through the messages of one sender. It is committed with
// the effect of each message, so that none takes effect twice.
type cursor struct {
	From     protocol.Key
	Last     string    // ID of the last message that has run or failed; "" if there is none
	Outcomes []Outcome // those of the last batch that the sender needs
	Next     Attempts  // of the message after Last, if it was tried
}

func (x *cursor) code(c *coder) {
	c.text(&x.From.Type, &x.From.Name, &x.Last)
	repeated(c, &x.Outcomes, maxBatchMessages)
	x.Next.code(c)
}

const (
	queuePrefix  = protocol.PendingPrefix + "out/"
	cursorPrefix = protocol.PendingPrefix + "in/"
)

// hash returns 128 bits of the SHA-256 of parts, in 22 characters.
func hash(parts ...string) string {
	var b []byte
	for _, p := range parts {
		b = binenc.Append(b, p)
	}
	sum := sha256.Sum256(b)
	return base64.RawURLEncoding.EncodeToString(sum[:16])
}

func queueOf(to protocol.Key) string { return queuePrefix + hash(to.Type, to.Name) + "/" }

// CursorPage returns the name of the page with the cursor for a sender.
func CursorPage(from protocol.Key) string { return cursorPrefix + hash(from.Type, from.Name) }

func queuePage(queue string, position uint64) string { return fmt.Sprintf("%s%012x", queue, position) }

// splitQueuePage splits the page name of a queued message into the prefix of its queue and its
// position in that queue.
func splitQueuePage(page string) (queue string, position uint64) {
	i := strings.LastIndexByte(page, '/') + 1
	position, _ = strconv.ParseUint(page[i:], 16, 64)
	return page[:i], position
}

// Status tells whether a stored durable message is queued, delayed or a dead letter.
type Status string

// The states of a stored durable message: waiting for its receiver, waiting for its time, or
// failed permanently.
const (
	Queued  Status = "waiting"
	Delayed Status = "delayed"
	Dead    Status = "dead"
)

// Parse decodes the durable message in a page of its sender, and tells whether it is queued,
// delayed or a dead letter. The Status is "" if the page holds no message. If the message cannot
// be decoded, Parse returns its Status and an *UndecodableError.
func Parse(page string, data []byte) (m Message, s Status, _ error) {
	switch {
	case strings.HasPrefix(page, queuePrefix):
		s = Queued
	case strings.HasPrefix(page, due.DelayedPrefix):
		s = Delayed
	case strings.HasPrefix(page, protocol.DeadLetterPrefix):
		s = Dead
	default:
		return Message{}, "", nil
	}
	if !decode(data, &m) {
		return Message{}, s, &UndecodableError{page}
	}
	return m, s, nil
}

// UndecodableError is the error for the page of a message, a reminder or a cursor that cannot be
// decoded. Such a page stays until an operator discards it, because another binary may read it.
type UndecodableError struct{ Page string }

func (e *UndecodableError) Error() string {
	return fmt.Sprintf("page %q cannot be decoded; run the version of Chainmail that wrote it, "+
		"or pass its name as the ID to: cluster messages discard", e.Page)
}

// IsUndecodable reports whether a page is one for which an UndecodableError is returned.
func IsUndecodable(page string, data []byte) bool {
	switch {
	case strings.HasPrefix(page, cursorPrefix):
		return !decode(data, new(cursor))
	case strings.HasPrefix(page, due.ReminderPrefix):
		return !decode(data, new(Reminder))
	}
	_, _, err := Parse(page, data)
	return err != nil
}
