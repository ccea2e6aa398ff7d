// Package balance compares members with their fair shares of a cluster's work and data. It is pure.
package balance
