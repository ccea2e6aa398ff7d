package testenv

// NamesWithOneToken returns 32 names that have the same token as keys of type kv. FNV-1a has the same
// state after both texts of each pair. A lattice reduction finds such pairs in a second.
func NamesWithOneToken() []string {
	names := []string{""}
	for _, pair := range [][2]string{
		{"d74VgSF1ewAYhv", "lm303yW9bqM1cp"},
		{"ASW77cLgupBFqk", "CNXwNepcqmYBWn"},
		{"nz52Z5T4EF3fkH", "SK53HqU5s34kfK"},
		{"ZR27N7qTYW2CRU", "YE680kN5oBYNGV"},
		{"rFwM2a2VD1TnUh", "nyiF4d4IzVVRfZ"},
	} {
		var longer []string
		for _, name := range names {
			longer = append(longer, name+pair[0], name+pair[1])
		}
		names = longer
	}
	return names
}
