package rows

import (
	"fmt"
	"slices"
	"strings"

	"chainmail/internal/actors/schema"
)

// Layout maps the objects of a JSON Lines file to the rows of a typed CSV file. Each member of an object
// has a column with its name after an underscore, except that "state" has one for each of its fields:
//
//	{"key":"ann","expires":"2027-01-01T00:00:00Z","state":{"age":7,"tags":["a"]}}
//
//	_key,_expires,age,tags
//	ann,2027-01-01T00:00:00Z,7,"[""a""]"
//
// An empty cell is an absent member, or null in a nullable column. The cell "" is the empty string. No row
// can be taken for a repeat of the header, because "_expires" is no time.
type Layout struct {
	Extra []schema.Column // the members beside "key", "expires" and "state"
	State []schema.Column // without any, or if a name is taken, the column _state has the whole state
	// IsUnguarded lets a TableWriter write formulas as they are. The key column is then unguardedKeyColumn.
	IsUnguarded bool
}

// keyColumn has the keys in the files that TableWriter writes.
// An import removes the apostrophes before formulas only with that name, so a file without them has another.
const (
	keyColumn          = "_key"
	unguardedKeyColumn = "_id"
)

// metadataColumns are read also if Format.Columns leaves them out. Otherwise keys would lose their TTLs and logs.
var metadataColumns = []string{"_expires", "_schema", "_more"}

// column is a column of a typed CSV file.
type column struct {
	schema.Column
	header    string
	isInState bool
}

// columns returns the columns of l. The first is that of the keys, and those of the state are last.
func (l Layout) columns() (all []column) {
	outer := []schema.Column{{Name: "key", Kind: schema.Text}, {Name: "expires", Kind: schema.Time}}
	for _, c := range append(outer, l.Extra...) {
		all = append(all, column{Column: c, header: "_" + c.Name})
	}
	if l.IsUnguarded {
		all[0].header = unguardedKeyColumn
	}
	isTaken := func(field schema.Column) bool {
		return slices.ContainsFunc(all, func(c column) bool { return c.header == strings.TrimSpace(field.Name) })
	}
	if len(l.State) == 0 || slices.ContainsFunc(l.State, isTaken) {
		return append(all, column{Column: schema.Column{Name: "state", Kind: schema.JSON}, header: "_state"})
	}
	for _, c := range l.State {
		all = append(all, column{Column: c, header: c.Name, isInState: true})
	}
	return all
}

// wordBreaks removes what databases and people put between the words of a name.
var wordBreaks = strings.NewReplacer("_", "", "-", "", " ", "")

func isSameWords(a, b string) bool { return isSameName(wordBreaks.Replace(a), wordBreaks.Replace(b)) }

// findColumns returns the columns that a cell of the header may mean. An exact match hides the looser ones.
func findColumns(columns []column, header string) []column {
	for _, differs := range []func(column) bool{
		func(c column) bool { return c.header != header },
		func(c column) bool { return !isSameName(c.header, header) },
		// Only for fields, or a column "expires" would set the TTL.
		func(c column) bool {
			return !c.isInState || !isSameWords(c.header, header)
		},
	} {
		if found := slices.DeleteFunc(slices.Clone(columns), differs); len(found) > 0 {
			return found
		}
	}
	return nil
}

func headersOf(columns []column) (headers []string) {
	for _, c := range columns {
		headers = append(headers, c.header)
	}
	return headers
}

// unknownColumns returns the error for the names of columns that no field has.
func unknownColumns(names []string, columns []column) error {
	return fmt.Errorf("the type has no fields for the columns %s; rename them, or read only the others with --columns; "+
		"the columns may be %q", listCells(names), headersOf(columns))
}

// missingColumns returns the note for fields without a column, if there are any. With --overwrite, they lose their values.
func missingColumns(columns []column) []string {
	if len(columns) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the fields %s have no column, so they become zero", listCells(headersOf(columns)))}
}
