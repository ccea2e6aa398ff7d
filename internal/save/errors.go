package save

import (
	"errors"
	"fmt"
	"io/fs"

	"chainmail/coordinator"
	"chainmail/internal/member"
)

// The errors of Run and Result.Flaw match one of these, or one of package snapshot. A damaged base is a
// *restore.ReadError.
var (
	ErrOptions   = errors.New("the options are wrong")
	ErrExists    = fmt.Errorf("the snapshot would replace another: %w", fs.ErrExist)
	ErrNoBase    = errors.New("the base cannot be opened")
	ErrOldBinary = errors.New("this binary does not support the cluster version")
	ErrNoCluster = member.ErrNoCluster
	ErrNoLeader  = coordinator.ErrNoLeader
	ErrRestoring = errors.New("a restore was running")
)
