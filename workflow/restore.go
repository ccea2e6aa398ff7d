package workflow

// restoredReason is the PauseReason of a run that a restore has set back.
const restoredReason = "the run was restored from a snapshot, and may have taken its next steps since; " +
	"resume or terminate it, and see its dead letters"

// pauseRestored makes a saved run wait for an operator, unless it has not begun or has ended. It returns the
// reminders that would make the run go on by itself.
func (s *state) pauseRestored() (reminders []string, isPaused bool) {
	if s.Run.Started == 0 || s.Run.Status.HasEnded() {
		return nil, false
	}
	s.Run.Status = Paused
	s.Run.PauseReason = restoredReason
	s.Origin.Deadline = 0 // it would start compensations that may have run
	return []string{retryReminder, deadlineReminder}, true
}

// renewDeadline gives a restored run its timeout again, when an operator resumes it.
func (t *turn) renewDeadline() {
	if t.Run.PauseReason == restoredReason && t.def.Timeout > 0 {
		t.Origin.Deadline = t.remind(deadlineReminder, t.def.Timeout)
	}
}
