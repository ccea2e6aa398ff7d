// Package navaids embeds sample data for the demo, the examples and the tests: the world's 11,008
// radio navigation aids, from OurAirports (public domain).
package navaids

import _ "embed"

// CSV is the sample data, one radio navigation aid per row, with a header. The column "id" is
// unique.
//
//go:embed navaids.csv
var CSV []byte
