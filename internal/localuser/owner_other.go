//go:build !linux

package localuser

import "errors"

func ownerOf(socket) (uid int, _ error) { return 0, errors.ErrUnsupported }
