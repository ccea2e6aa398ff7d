// Package transfer imports and exports the keys of an actor type as rows that people can read and edit.
//
// Each operation has two halves, which [Cluster] connects. The caller's half streams all rows. The member's
// half serves one batch or page. The commands reach it over HTTP, and chainmail.Admin through [Member].
//
//	         caller                     member
//	import   import.go, spool.go   ──►  importer.go
//	export   export.go             ◄──  exporter.go
//
// An import has a member check all rows before it stores the first. Neither operation is atomic, and the
// memory of neither grows with the number of rows. Package rows reads and writes the files.
package transfer
