package view

import "strings"

// RecordSuffix makes the name of the type that has the older outcomes of a type's idempotency keys. Those
// of "account" are in "account@outcome". Such a type is not registered.
const RecordSuffix = "@outcome"

// PlacedAs returns the actor type whose replica count applies to typ. The result "" stands for the default.
func PlacedAs(typ string) string { return strings.TrimSuffix(typ, RecordSuffix) }
