package codec

// MaxJSONValues limits the JSON values in a request. Each takes memory while it is checked, also where
// its Go type is not known.
const MaxJSONValues = 1 << 20

// JSONCounter counts the values in a JSON text that arrives in parts. It does not validate the text.
type JSONCounter struct {
	Values int // so far, without the outermost one

	isAfterOpening        bool
	isInString, isEscaped bool
}

// Add counts the next part.
func (c *JSONCounter) Add(part []byte) {
	for _, b := range part {
		if c.isAfterOpening && b > ' ' {
			c.isAfterOpening = false
			if b != ']' && b != '}' { // no comma announces the first element
				c.Values++
			}
		}
		switch {
		case c.isEscaped:
			c.isEscaped = false
		case b == '\\':
			c.isEscaped = true
		case b == '"':
			c.isInString = !c.isInString
		case c.isInString:
		case b == ',':
			c.Values++
		case b == '[' || b == '{':
			c.isAfterOpening = true
		}
	}
}
