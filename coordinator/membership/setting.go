package membership

import (
	"slices"
	"strings"
)

// maxSettings limits Placement.Settings. Only the settings of single members and keys are evicted. A
// request for one of them that is delayed past so many others can change an owner, but no data.
const maxSettings = 64

// SettingChange records the revision at which a setting has changed.
type SettingChange struct {
	Name     string `json:"name"`
	Revision uint64 `json:"revision"`
}

// Setting returns the name of the value that c sets, or "" if c is no such command.
//
// These commands have no idempotency key, and their senders retry them. A delayed first attempt could
// therefore undo a later command. So Apply refuses one if its setting has changed after Command.Seen.
func (c Command) Setting() string {
	switch {
	case c.Pause != nil || c.Resume != nil:
		return "change pause"
	case c.Removals != nil:
		return "removals suspend"
	case c.Limits != nil:
		return "limits"
	case c.Delivery != nil && c.Delivery.isForPause():
		return "messages pause"
	case c.Upgrade != nil && c.Upgrade.DropIndex != "":
		return "unique indexes"
	case c.Steer != nil:
		return c.Steer.setting()
	}
	return ""
}

// orderSetting records that c has changed a setting, or refuses c if that has changed since its sender
// began. r is the result of c so far. A command without effect is not refused, so a retry succeeds.
func (p *draft) orderSetting(c Command, r Result) Result {
	name := c.Setting()
	if name == "" || !r.Code.ChangesPlacement() {
		return r
	}
	isSame := func(x SettingChange) bool { return x.Name == name }
	if i := slices.IndexFunc(p.Settings, isSame); i >= 0 && c.Seen != 0 && p.Settings[i].Revision > c.Seen {
		return reject(CodeStale, "the setting %q has changed at revision %d, after this command began at revision %d; "+
			"run the command again if you still want it", name, p.Settings[i].Revision, c.Seen)
	}
	others := slices.DeleteFunc(slices.Clone(p.Settings), isSame)
	if len(others) >= maxSettings {
		oldest := slices.IndexFunc(others, func(x SettingChange) bool { return strings.HasPrefix(x.Name, steeringPrefix) })
		others = slices.Delete(others, oldest, oldest+1)
	}
	p.Settings = append(others, SettingChange{name, p.Revision + 1})
	return r
}
