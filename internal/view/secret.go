package view

import (
	"fmt"
	"io"
)

// Secret is a 128-bit key that only members may learn.
type Secret [16]byte

// Format prints a placeholder for every verb, so that no log line or error contains the key.
func (Secret) Format(f fmt.State, _ rune) { io.WriteString(f, "(secret)") }
