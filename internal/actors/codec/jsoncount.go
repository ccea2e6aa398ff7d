package codec

// MaxJSONValues limits the JSON values in a request. Decoded, a value such as {} can take hundreds of times
// its size, so a limit on bytes does not protect the memory.
const MaxJSONValues = 1 << 20

// JSONCounter counts the values in a JSON text that arrives in parts. It does not validate the text.
type JSONCounter struct {
	Values int // so far, without the outermost one

	depth                 int // of arrays and objects
	isAfterOpening        bool
	isInString, isEscaped bool
}

// Add counts the next part, and reports whether an outermost array or object has ended in it.
func (c *JSONCounter) Add(part []byte) (hasEnded bool) {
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
			c.depth++
			c.isAfterOpening = true
		case b == ']' || b == '}':
			c.depth--
			hasEnded = hasEnded || c.depth == 0
		}
	}
	return hasEnded
}
