// Package admin defines the requests and reports of chainmail.Coordinator and chainmail.Admin: members,
// changes and their plans, losses, keys, and metrics. They are plain values, and the HTTP API sends them
// as JSON. docs/reference/glossary.md explains the terms.
package admin
