package agent

import (
	"cmp"
	"context"
	"net"
	"os"
	"time"

	"chainmail/admin"
	"chainmail/server/internal/escape"
)

// watchdogInterval is the interval between keep-alive pings to systemd's watchdog. It must be less
// than half of WatchdogSec in the unit.
const watchdogInterval = time.Second

// notify sends a service status such as "READY=1" to systemd, as sd_notify(3) does. It does
// nothing if systemd did not start this process.
func (a *agent) notify(state string) {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return
	}
	conn, err := net.Dial("unixgram", socket)
	if err == nil {
		_, err = conn.Write([]byte(state))
		conn.Close()
	}
	if err != nil {
		a.log.Debug("cannot notify systemd", "error", err)
	}
}

// notifyReady pings systemd's watchdog every watchdogInterval until ctx is done. Each ping reports
// either that the member is ready or the first readiness check that fails. If the member hangs,
// the pings stop and systemd kills the process.
func (a *agent) notifyReady(ctx context.Context) {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return
	}
	ticker := time.NewTicker(watchdogInterval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		waits := FirstFailed(a.node.Admin().Ready(ctx))
		state := "WATCHDOG=1\nSTATUS=" + cmp.Or(escape.Unprintable(waits, ""), "ready")
		if waits == "" {
			state += "\nREADY=1"
		}
		a.notify(state)
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

// FirstFailed returns the name and the reason of a member's first failed readiness check, or "".
func FirstFailed(checks []admin.Check) string {
	for _, x := range checks {
		if !x.OK {
			return x.Name + ": " + x.Why
		}
	}
	return ""
}
