// Package status describes a member and its cluster: their status, problems, events and metrics, where a
// key is and why its calls wait, the progress of a change, and what a loss would cost.
//
// A Reporter reads the coordinator, the engine and the transport of its member. For data that only other
// members have, it asks their Reporters. It changes nothing, except that MarkBuiltIndexes records which
// indexes are complete.
package status
