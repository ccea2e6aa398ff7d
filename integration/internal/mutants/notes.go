package main

import (
	"os"
	"strings"
)

// readNotes reads a file that has a note for each of some names. A note is indented, may have
// several lines, and belongs to all the names directly above it. Comments begin with #.
func readNotes(file string) (map[string]string, error) {
	text, err := os.ReadFile(file)
	notes := map[string]string{}
	var names []string
	hasNote := false
	for line := range strings.Lines(string(text)) {
		switch trimmed := strings.TrimSpace(line); {
		case trimmed == "" || line[0] == '#':
			names = nil
		case line[0] == '\t':
			for _, name := range names {
				notes[name] = strings.TrimSpace(notes[name] + " " + trimmed)
			}
			hasNote = true
		default:
			if hasNote {
				names = nil
			}
			names = append(names, trimmed)
			hasNote = false
		}
	}
	return notes, err
}
