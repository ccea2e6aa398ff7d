package transport

// directBytes is the maximum number of bytes that a sender writes to the socket itself. A larger
// write takes long enough to justify a switch to the writer goroutine.
const directBytes = 16 << 10

// writeNow writes the queue from the sender's goroutine, which saves waking the writer goroutine.
// It never blocks. Bytes that the socket does not accept immediately, and frames that others queue
// meanwhile, are left to the writer, so the order of frames is preserved. The caller holds mu and
// has set writerIdle to false. mu is released during the write.
func (p *pipe) writeNow() {
	write := p.direct
	data := p.takeQueue()
	p.senderWrites = true
	p.mu.Unlock()
	n := write(data)
	p.mu.Lock()
	p.senderWrites = false
	if n < len(data) {
		p.rest = data[n:]
	} else {
		p.spare = data[:0]
	}
	hasUnsent := p.rest != nil || len(p.queue) > 0
	if p.writerWaits || hasUnsent {
		p.writerWaits = false
		p.wake <- struct{}{} // never blocks: capacity is 1, and only the one that cleared writerIdle sends
		return
	}
	p.writerIdle = true
}

// takeRest removes and returns the bytes that are left over from a sender's partial write to the
// socket (see writeNow). They may begin in the middle of a frame, so they must be sent before
// anything else.
func (p *pipe) takeRest() []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	rest := p.rest
	p.rest = nil
	return rest
}
