// Package s3 lets a program keep its backups in Amazon S3, or in a store with the same API. Import it
// only for that effect:
//
//	import _ "chainmail/server/s3"
//
// chainmail.Backup.To and the snapshot commands then accept
//
//	s3://BUCKET/PREFIX?endpoint=https://HOST:PORT&region=NAME&profile=NAME
//
// in which all but the bucket is optional. Credentials come from AWS_ACCESS_KEY_ID and
// AWS_SECRET_ACCESS_KEY, or from the AWS credentials file. With the parameter credentials=role, they are
// those of the role of the pod or the machine. Without it, no metadata service is asked.
// docs/reference/backups.md has the details.
//
// Binaries without this import do not link the S3 client. The cluster command includes it, but package
// server does not. The import path stays the same in every version.
package s3
