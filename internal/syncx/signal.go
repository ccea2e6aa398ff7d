package syncx

// Signal wakes the goroutine that waits on wake, which has capacity 1. It never blocks.
func Signal(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default: // a signal is already pending
	}
}
