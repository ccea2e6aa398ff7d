// Package pki reads a member's certificate, the CAs that it trusts, and the list of revoked members and
// certificates. Replaced files take effect without a restart. While a file cannot be used, its last good
// content stays in use.
package pki
