package view

// SegmentSuffix makes the name of the type whose keys are the segments of a type's logs.
const SegmentSuffix = "@log"
