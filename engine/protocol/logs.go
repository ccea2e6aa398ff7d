package protocol

import (
	"strings"

	"chainmail/internal/view"
)

// Package logs implements the logs in the states of actors. The layers below it need these names.
const (
	// SegmentSuffix makes the name of the type whose keys are the segments of a type's logs.
	SegmentSuffix = view.SegmentSuffix
	// LogPrefix, a field's name and a slash begin the names of the internal pages of a log.
	LogPrefix = "@log/"
	// LogGenerationSuffix follows a field's name in that of the page with the generation of its log.
	LogGenerationSuffix = "/generation"
	// RestoredPage marks the partition of a topic as restored. Each restore gives it another content.
	RestoredPage = "@restored"

	// ReadLogMethod is a long poll for the entries of a log. Callers send it to the key.
	ReadLogMethod = "@log"
	// ReadSegmentMethod reads a segment. Its body begins with the name of the key that has the log.
	ReadSegmentMethod = "@log.segment"
	// TopicStoreMethod fills the segment of a topic with the batches in its body. TopicStoredMethod gets its reply.
	TopicStoreMethod  = "@store"
	TopicStoredMethod = "@stored"
	// ListsSegmentMethod asks the key of a log what it expects of a segment.
	ListsSegmentMethod = "@log.lists"
)

// IsSegmentType reports whether the keys of a type are the segments of logs.
func IsSegmentType(typ string) bool { return strings.HasSuffix(typ, SegmentSuffix) }
