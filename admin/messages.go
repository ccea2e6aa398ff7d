package admin

import (
	"encoding/json"
	"time"
)

// MessageQuery selects durable messages that have not been delivered.
type MessageQuery struct {
	Dead  bool   // dead letters, instead of the first message of each queue
	Type  string // only senders of this type; "": all
	Key   string // with Type: only this sender, and also its delayed messages; "": all
	After string // MessagePage.Next of the previous page
	Limit int    // maximum number of senders on a page; a value below 1 means 1
}

// MessagePage is one batch of results from a paginated listing of undelivered durable messages,
// sorted by sender.
type MessagePage struct {
	Messages []Message `json:"messages"`
	Next     string    `json:"next,omitempty"` // MessageQuery.After for the next page; "" if there is none
}

// Address identifies the actor that sends or receives a durable message.
type Address struct {
	Type string `json:"type"`
	Key  string `json:"key"`
}

// String returns type/key.
func (a Address) String() string { return a.Type + "/" + a.Key }

// Message describes an undelivered durable message to an operator: a dead letter, a delayed
// message, or the first message of a queue.
type Message struct {
	ID     string    `json:"id"` // unique for its sender
	From   Address   `json:"from"`
	To     Address   `json:"to"`
	Method string    `json:"method"`
	Bytes  int       `json:"bytes"`            // of its body
	Since  time.Time `json:"since"`            // when it was or will be queued, or when it failed
	Queued int       `json:"queued,omitempty"` // messages in its queue, including itself
	Why    string    `json:"why,omitempty"`    // the error of a dead letter, or what a message waits for

	// Body is the message of a dead letter as JSON. If the asked member cannot decode it, RawBody has
	// the encoded message instead, which the HTTP API shows only to operators. Internal messages have neither.
	Body    json.RawMessage `json:"body,omitempty"`
	RawBody []byte          `json:"body_base64,omitempty"`
}
