// Package save saves one snapshot on request, for `cluster snapshot save` and chainmail.Admin.Save. It decides
// what the file may replace, begins and ends the snapshot in the cluster, and rescues the keys of a cluster
// without a leader. Package snapshot reads the keys and writes the file. Package backup has the schedule.
package save
