package workflow

import "fmt"

// indexValues returns the values of a run in host.RunIndex. Each is a group, followed by the time of
// the run's start.
func (s *state) indexValues() []string {
	started := fmt.Sprintf("%016x", s.Run.Started)
	return []string{s.IndexGroup("") + started, s.IndexGroup(s.status()) + started}
}

// IndexGroup returns the prefix of the values in host.RunIndex under which to look for the runs with
// a status. The status "" stands for all runs. The receiver is not used.
//
// An index entry costs a write. So succeeded runs are only in all/, and running and waiting ones share
// open/. A run that succeeds then changes the index only at its start and its end.
func (*state) IndexGroup(status Status) string {
	switch status {
	case "", Succeeded:
		return "all/"
	case Running, Waiting:
		return "open/"
	}
	return string(status) + "/"
}
