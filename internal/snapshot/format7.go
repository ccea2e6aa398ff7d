package snapshot

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
)

// This file converts the pages of store format 7 (commit 3b686522) to those of cluster version 1.
// Neither will change, so it spells out their names and layouts. They differ as follows:
//
//	what                           format 7                       cluster version 1
//	attempts in a reminder/cursor  one process                    three
//	outcomes in a cursor           have a stamp and two flags     do not
//	pages of a run                 see runPages                   begin with @hidden:
//	first input of a run           in the page Origin             in a page of its own
//	starter of a child run         the ID in its tag              the whole tag
//	message of a cron job          in the page Job                in a page of its own
//	call with an idempotency key   a key of the type @call        a record; see dedup.ImportedPrefix
//
// Indexes and claims differ too, but every restore builds them again.
//
// 0.1.0 has no version in its Head either, and after "save --type" nothing else there tells the two
// apart. So each step recognizes the pages of format 7, and leaves those of version 1 alone.

// Names in format 7.
const (
	callType     = "@call"
	cursorPrefix = "@msg/pending/in/"
	queuePrefix  = "@msg/pending/out/"
)

// runPages has the new names of the fields of a run. That of a container begins the names of its entries.
var runPages = map[string]string{
	"Input": "@hidden:input", "Result": "@hidden:result", "@metadata": "@hidden:metadata",
	"Steps": "@hidden:steps", "Signals": "@hidden:signals", "Answers": "@hidden:answers",
}

// The methods by which the types of runs and of cron jobs are recognized. Their pages would not do,
// because an actor of the application may have the same fields.
var (
	workflowMethods = []string{"find:started", "start", "cancel", "terminate", "resume", "skip", "describe", "result"}
	cronMethods     = []string{"set", "run", "delete"}
)

// HasMethod reports whether the members of a cluster have registered a method for a type.
type HasMethod func(typ, method string) bool

// MayHaveFormat7 reports whether the pages may be those of store format 7.
func (h Head) MayHaveFormat7() bool {
	return h.ClusterVersion == 0 && !slices.Contains(h.SavedTypes, protocol.OutcomeType)
}

// Converted is like Keys, but yields the keys as a restore must write them to a cluster, and in no
// order. It ends with ErrVersion if a key cannot be converted.
func (c *Chain) Converted(hasMethod HasMethod) iter.Seq2[Key, error] {
	if !c.MayHaveFormat7() {
		return c.Keys()
	}
	return func(yield func(Key, error) bool) {
		for k, err := range c.Keys() {
			if err == nil {
				k, err = convert(k, hasMethod)
			}
			if err != nil {
				yield(Key{}, err)
				return
			}
			if len(k.Pages) > 0 && !yield(k, nil) {
				return
			}
		}
	}
}

func (has HasMethod) all(typ string, methods []string) bool {
	return !slices.ContainsFunc(methods, func(method string) bool { return !has(typ, method) })
}

// convert returns k in cluster version 1. The result has no pages if there is nothing to restore.
func convert(k Key, hasMethod HasMethod) (Key, error) {
	out := Key{Type: k.Type, Key: k.Key}
	var err error
	out.Pages, err = convertDelivery(k.Pages)
	switch {
	case err != nil:
	case k.Type == callType:
		out.Type = protocol.OutcomeType
		out.Key = dedup.ImportedPrefix + k.Key
		out.Pages, err = convertCall(out.Pages)
	case k.Type == "cron" && hasMethod.all(k.Type, cronMethods):
		err = convertJob(out.Pages)
	case hasMethod.all(k.Type, workflowMethods):
		out.Pages, err = convertRun(out.Pages)
	}
	if err != nil {
		return Key{}, fmt.Errorf("%w: key %s/%s cannot be converted from store format 7: %w; "+
			"delete or repair that key with the binary that saved it, and save again", ErrVersion, k.Type, k.Key, err)
	}
	return out, nil
}

func undecodable(page string) error { return fmt.Errorf("page %q cannot be decoded", page) }

// convertDelivery returns the pages with their reminders and cursors converted.
func convertDelivery(pages map[string][]byte) (map[string][]byte, error) {
	out := make(map[string][]byte, len(pages))
	for name, data := range pages {
		// Format 7 is tried first, because some of its pages could pass for those of version 1.
		switch {
		case strings.HasPrefix(name, due.ReminderPrefix):
			data = convertReminder(data)
		case strings.HasPrefix(name, cursorPrefix):
			name, data = convertCursor(name, data)
		}
		if messages.IsUndecodable(name, data) {
			return nil, undecodable(name)
		}
		out[name] = data
	}
	return out, nil
}

// convertReminder returns data unchanged unless it is a reminder of format 7.
func convertReminder(data []byte) []byte {
	r := binenc.NewReader(data)
	r.Take(2 * 8) // when it is due and planned
	r.Number()    // the interval
	skipTexts(&r, 4)
	schedule := data[:len(data)-len(r.Rest())]
	attempts := convertAttempts(&r)
	if !r.Whole() {
		return data
	}
	return slices.Concat(schedule, attempts)
}

// convertAttempts reads the attempts that end a reminder or a cursor. It never reads all those of
// version 1, because it takes the first two bytes of their count, which are zero, for two empty texts.
func convertAttempts(r *binenc.Reader) []byte {
	retryAt, running, process := r.Take(8), r.Take(8), r.Take(8)
	suspects := make([]byte, 3*8)
	if due.WallIn(running) != 0 { // otherwise the attempt of that process has ended
		copy(suspects, process)
	}
	rest := r.Rest()
	r.Take(2 * 8)   // the counts
	skipTexts(r, 2) // the message's ID, and the error
	return slices.Concat(retryAt, running, suspects, rest)
}

// convertCursor returns a page unchanged unless it is a cursor of format 7.
func convertCursor(page string, data []byte) (string, []byte) {
	r := binenc.NewReader(data)
	from := protocol.Key{Type: r.Text(), Name: r.Text()}
	last := r.Text()
	count := r.Number()
	var outcomes []byte
	hasNotRun := false
	for i := uint64(0); i < count && !r.Bad(); i++ {
		o := readOutcome(&r)
		outcomes = binenc.Append(binenc.Append(outcomes, o.id), o.text)
		outcomes = binenc.Append(binenc.AppendNumber(outcomes, o.appCode), o.body)
		hasNotRun = hasNotRun || o.hasNotRun
	}
	attempts := convertAttempts(&r)
	if !r.Whole() {
		return page, data
	}
	if from.Type == callType {
		from = protocol.Key{Type: protocol.OutcomeType, Name: dedup.ImportedPrefix + from.Name}
		page = messages.CursorPage(from)
		if hasNotRun { // the record would keep that refusal as the outcome, so the call is tried again
			last = ""
			count = 0
			outcomes = nil
		}
	}
	head := binenc.Append(binenc.Append(binenc.Append(nil, from.Type), from.Name), last)
	return page, slices.Concat(binenc.AppendNumber(head, count), outcomes, attempts)
}

// outcome is the result of a message or a call in format 7.
type outcome struct {
	id, text       string
	stamp          protocol.Stamp
	appCode        uint64
	body           []byte
	hasSideEffects bool
	hasNotRun      bool // a repeat of the call runs it
}

// readOutcome fails for an outcome of version 1, which has no stamp.
func readOutcome(r *binenc.Reader) outcome {
	o := outcome{id: r.Text(), text: r.Text()}
	stamp := r.Text()
	o.appCode = r.Number()
	o.body = r.Bytes()
	o.hasSideEffects = r.Number() == 1
	o.hasNotRun = r.Number() == 1
	if stamp == "" && o.id == "" { // an operator has discarded the call
		return o
	}
	var err error
	o.stamp, err = kinds.ParseStamp(stamp)
	if err != nil {
		r.Fail()
	}
	return o
}

// convertCall returns the pages of the record for a key of the type @call.
func convertCall(pages map[string][]byte) (map[string][]byte, error) {
	r := binenc.NewReader(pages["request"])
	method, errMethod := base64.RawURLEncoding.DecodeString(r.Text())
	body, errBody := base64.RawURLEncoding.DecodeString(r.Text())
	if errors.Join(errMethod, errBody) != nil || len(method) != 16 || len(body) != 16 {
		return nil, undecodable("request")
	}
	callHash := slices.Concat(method[:8], binary.BigEndian.AppendUint64(nil, dedup.ImportedMessageType), body[:8])

	for name, data := range pages {
		if strings.HasPrefix(name, queuePrefix) { // the call itself, which may or may not have run
			o := outcome{appCode: uint64(protocol.AppUnknown),
				text: "the call is stored, and will run when its key can; repeat it to get its outcome"}
			return map[string][]byte{"outcome": o.encode(dedup.Pending, callHash), name: askForAnswer(data)}, nil
		}
	}
	r = binenc.NewReader(pages["outcome"])
	o := readOutcome(&r)
	expiresAt := due.WallIn(pages[protocol.ExpiryPage])
	switch {
	case !r.Whole():
		return nil, undecodable("outcome")
	case expiresAt == 0:
		return nil, undecodable(protocol.ExpiryPage)
	case o.hasNotRun:
		return map[string][]byte{}, nil
	}
	return map[string][]byte{"outcome": o.encode(expiresAt, callHash), protocol.ExpiryPage: pages[protocol.ExpiryPage]}, nil
}

// encode returns o as a dedup.Outcome.
func (o *outcome) encode(expiresAt due.Wall, callHash []byte) []byte {
	x := &protocol.Executed{AppCode: uint16(o.appCode), HasSideEffects: o.hasSideEffects, Text: o.text, Body: o.body}
	return dedup.AppendResult(slices.Concat(dedup.Lifetime(expiresAt), callHash), o.stamp, x)
}

// askForAnswer sets ReplyTo and OnFailure in an encoded message. Without them, the record would get no
// answer, and would not learn that an operator has discarded the message.
func askForAnswer(message []byte) []byte {
	r := binenc.NewReader(message)
	r.Take(8)        // the time
	skipTexts(&r, 5) // the ID, the receiver's type and name, the method and the metadata
	before := message[:len(message)-len(r.Rest())]
	skipTexts(&r, 2)
	method := binenc.Append(nil, protocol.WriteOutcomeMethod)
	return slices.Concat(before, method, method, r.Rest())
}

func skipTexts(r *binenc.Reader, n int) {
	for range n {
		r.Bytes()
	}
}

// convertJob moves the message of a cron job to its own page.
func convertJob(pages map[string][]byte) error {
	data, exists := pages["Job"]
	if !exists {
		return nil
	}
	var job map[string]any
	if codec.CBOR.Unmarshal(data, &job) != nil {
		return undecodable("Job")
	}
	body, hasBody := job["body"].([]byte)
	if !hasBody {
		return nil
	}
	delete(job, "body")
	return errors.Join(putCBOR(pages, "Job", job), putCBOR(pages, "@hidden:body", body))
}

// convertRun returns the pages of a workflow's run.
func convertRun(pages map[string][]byte) (map[string][]byte, error) {
	out := make(map[string][]byte, len(pages))
	for name, data := range pages {
		field, _, _ := strings.Cut(name, "/")
		if renamed, ok := runPages[field]; ok {
			name = renamed + name[len(field):]
		}
		out[name] = data
	}
	data, exists := out["Origin"]
	if !exists {
		return out, nil
	}
	var origin map[string]any
	if codec.CBOR.Unmarshal(data, &origin) != nil {
		return nil, undecodable("Origin")
	}
	if input, ok := origin["Input"]; ok {
		delete(origin, "Input")
		if err := putCBOR(out, "@hidden:first-input", input); err != nil {
			return nil, err
		}
	}
	if id, ok := origin["Starter"].(string); ok && !strings.Contains(id, "/") {
		tag, err := findTag(out, id)
		if err != nil {
			return nil, err
		}
		origin["Starter"] = tag
	}
	if len(origin) == 0 { // a zero field has no page
		delete(out, "Origin")
		return out, nil
	}
	return out, putCBOR(out, "Origin", origin)
}

// findTag returns the whole tag of a run's parent, which waits in Parents or for a queued reply. If the
// parent has its reply, it asks no more, and the ID in the tag will do.
func findTag(pages map[string][]byte, id string) (string, error) {
	if data, waits := pages["Parents/"+id]; waits {
		var parent struct{ Tag string }
		if codec.CBOR.Unmarshal(data, &parent) != nil {
			return "", undecodable("Parents/" + id)
		}
		return parent.Tag, nil
	}
	for name, data := range pages {
		if m, _, err := messages.Parse(name, data); err == nil && strings.HasPrefix(m.Tag, id+"/") {
			return m.Tag, nil
		}
	}
	return id, nil
}

func putCBOR(pages map[string][]byte, name string, value any) (err error) {
	pages[name], err = codec.CBOR.Marshal(&value)
	return err
}
