// Package budget counts the bytes that a member holds for others: queued messages, requests that are being
// read, answers that wait for their readers, and caches.
//
// A Budget has one Account for each use. Each has a share of its own, so callers that fill one cannot
// take the memory of replication, or of other kinds of calls. Those that serve bursts can also borrow from a
// common pool. The shares of limits.memory are in one table, in memory.go of the root package.
//
// Within an account there is one rule for fairness: a caller is refused once it holds as much as is still
// free. So one caller gets at most half, and those that hold the most are refused first. The last
// reservation may exceed the limit, so that a message of any size can pass.
//
// HTTP requests count only as their bytes arrive, and take the memory of those that stall; see Arrivals.
//
// Caches are never refused. They charge their accounts, and evict while those are above their limits.
package budget
