package server_test

// The tests that walk the command tree include the optional commands. Only an external test
// package can import them without a cycle.
import _ "chainmail/internal/demo"
