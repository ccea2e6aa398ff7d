package host

import (
	"cmp"

	"chainmail/engine/protocol"
)

// The internal methods that every actor type of an application has, besides holdsMethod and those
// of package protocol. The instance dispatches them. Clients cannot send them, and interceptors do not
// see them. A method of only one type is declared with Type.DefineInternal.
const (
	doMethod    = "@do"    // body: ID of a Self.Do job on this member
	doneMethod  = "@done"  // Run has returned nil
	timerMethod = "@timer" // body: name and ID of a timer, name of a method, and its message
	pollMethod  = "@poll"  // like timerMethod, for a query
	// convertMethod brings a key's schema version and indexes up to date, by loading its state. It
	// has no body. If the key was activated only for this message, the activation then ends.
	convertMethod = "@convert"
	// skipIndexesMethod marks a key as failed in the indexes that lack it, after convertMethod has failed.
	skipIndexesMethod = "@skip-indexes"
)

// hostMethod holds the properties of an internal method that only this package knows.
type hostMethod struct {
	displayName    string // its name in errors; "": the name itself
	isReadOnly     bool   // it runs as a query
	isJob          bool   // its changes are made by the actor's own Run function
	mayBeReminder  bool   // reminders run under this name
	updatesIndexes bool   // even if the state has not changed
	resumesRun     bool   // it does not load the actor, and yet starts the Run function of a marked key
}

var hostMethods = map[string]hostMethod{
	doMethod:      {displayName: "Do", isJob: true},
	doneMethod:    {},
	timerMethod:   {mayBeReminder: true},
	pollMethod:    {isReadOnly: true},
	convertMethod: {updatesIndexes: true},
	holdsMethod:   {isReadOnly: true},

	skipIndexesMethod: {},

	protocol.ImportMethod:    {resumesRun: true},
	protocol.ImportLogMethod: {resumesRun: true},
}

// hostMethodOf returns the properties of the named method, which are zero unless it is in
// hostMethods.
func hostMethodOf(name string) hostMethod {
	if !protocol.IsInternal(name) { // ordinary calls pay for no lookup
		return hostMethod{}
	}
	return hostMethods[name]
}

// displayName returns the name of a method for error messages.
func displayName(method string) string { return cmp.Or(hostMethodOf(method).displayName, method) }

// needsOnlyEndpoint reports whether a method is a request of the delivery protocol that runs no
// handler.
func needsOnlyEndpoint(method string) bool {
	m := protocol.MethodOf(method)
	return m.IsDelivery && m.BypassesActor
}
