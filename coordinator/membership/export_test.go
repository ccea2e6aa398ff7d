package membership

import "reflect"

// Needs returns the lowest cluster version that allows all fields of a placement that are set.
func Needs(p Placement) int { return minVersion(reflect.ValueOf(p)) }
