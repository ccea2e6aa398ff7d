package wire

import (
	"bytes"
	"fmt"

	"chainmail/engine/core"
)

// A client's call and its answer each have a frame of their own. These functions have the format of
// Append and Parse at the time 0. They allocate neither a list of messages nor a body. What they
// parse into must be zero.

// AppendAsk appends a frame with one Ask. It ignores the body of head.
func AppendAsk(dst []byte, head *core.Message, a *core.Ask) []byte {
	c := newCoder(dst, false, 0)
	defer c.free()
	c.single(head, core.KindAsk)
	c.ask(a)
	return c.b
}

// ParseAsk parses a frame that must have one Ask.
func ParseAsk(src []byte, head *core.Message, a *core.Ask) error {
	c := newCoder(src, true, 0)
	defer c.free()
	c.single(head, core.KindAsk)
	c.ask(a)
	return c.end()
}

// AppendAnswer appends a frame with one Answer.
func AppendAnswer(dst []byte, a *core.Answer) []byte {
	c := newCoder(dst, false, 0)
	defer c.free()
	c.single(&core.Message{}, core.KindAnswer)
	c.answer(a)
	return c.b
}

// ParseAnswer parses a frame that must have one Answer.
func ParseAnswer(src []byte, a *core.Answer) error {
	c := newCoder(src, true, 0)
	defer c.free()
	c.single(&core.Message{}, core.KindAnswer)
	c.answer(a)
	return c.end()
}

// single codes what comes before the body of a frame's only message.
func (c *coder) single(head *core.Message, want core.Kind) {
	if !c.nameless(head) {
		c.sender(head)
	}
	c.sent(head)
	n, kind := c.size(1, messageLeast), uint8(want)
	c.u8(&kind)
	if c.u8(&head.Share); n != 1 || kind != uint8(want) {
		c.fail(fmt.Errorf("%d messages, the first of kind %d; only one message of kind %d is allowed: %w", n, kind, want, ErrCorrupt))
	}
}

// noSender is what sender writes for a client, and for the answers to one.
var noSender = func() []byte {
	var c coder
	c.sender(&core.Message{})
	return c.b
}()

// nameless is a short cut for sender. It reports whether the head is that of noSender, and codes it if so.
func (c *coder) nameless(m *core.Message) bool {
	switch {
	case c.dec && bytes.HasPrefix(c.b, noSender):
		c.pos = len(noSender)
	case !c.dec && m.From == "" && m.To == "" && m.FromInc == 0 && m.Version == 0 && m.Cluster == 0:
		c.b = append(c.b, noSender...)
	default:
		return false
	}
	c.words = append(c.words, "")
	return true
}

// end returns why a frame could not be decoded, or nil. Nothing may be left of it.
func (c *coder) end() error {
	if c.left() > 0 {
		c.fail(ErrCorrupt)
	}
	if c.err != nil {
		return fmt.Errorf("at byte %d: %w", c.pos, c.err)
	}
	return nil
}
