package schema

import "reflect"

// Kind is what the cells of a column hold.
type Kind string

// The kinds of columns.
const (
	Text    Kind = "text"
	Integer Kind = "integer"
	Number  Kind = "number"
	Boolean Kind = "boolean"
	Time    Kind = "time"
	JSON    Kind = "json" // any value, as JSON text
)

// Column describes a field of a JSON object as a column of a table.
type Column struct {
	Name       string `json:"name"`
	Kind       Kind   `json:"kind"`
	IsNullable bool   `json:"nullable,omitempty"` // an empty cell stands for null, and not for an absent field
}

// ColumnsOf returns a column for each field in the JSON of t, or nil if that is no object with fixed fields.
func ColumnsOf(t reflect.Type) (columns []Column) {
	if t.Kind() != reflect.Struct || customSchema(t) != nil {
		return nil
	}
	for _, f := range JSONEncoder.StructOf(t).Fields {
		kind, mayBeNull := kindOf(f.Type)
		c := Column{Name: f.Name, Kind: kind, IsNullable: mayBeNull && !f.Tag.IsOmissible()}
		switch {
		case c.IsNullable && f.isBehindPointer: // an empty cell cannot be both null and absent
			c = Column{Name: f.Name, Kind: JSON}
		case f.isQuoted() && kind != JSON:
			c.Kind = Text
		}
		columns = append(columns, c)
	}
	return columns
}

// kindOf returns the kind of a column of t. mayBeNull is false for JSON, whose cells can spell null.
func kindOf(t reflect.Type) (_ Kind, mayBeNull bool) {
	if t.Kind() == reflect.Pointer && t.Name() == "" {
		kind, isNested := kindOf(t.Elem())
		if kind == JSON || isNested {
			return JSON, false
		}
		return kind, true
	}
	switch s := plain(t, func(reflect.Type) *Schema { return &Schema{} }); {
	case t.Kind() == reflect.Interface:
	case s.Encoding != "" && customSchema(t.Elem()) == nil:
		return Text, true
	case s.Format == "date-time":
		return Time, false
	case s.Type == "string" && s.Encoding == "":
		return Text, false
	case s.Type == "integer" || s.Type == "number" || s.Type == "boolean":
		return Kind(s.Type), false
	}
	return JSON, false
}
