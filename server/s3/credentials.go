package s3

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"chainmail/internal/backup/destination"
)

// roleTimeout bounds a request for the credentials of a role. The library makes it without a deadline,
// and all other requests wait for it.
const roleTimeout = 10 * time.Second

// providers returns the sources of credentials for l, in the order in which they are tried.
func providers(l destination.Location) []credentials.Provider {
	file := &credentials.FileAWSCredentials{Profile: l.Profile}
	switch {
	case l.Credentials == destination.RoleCredentials:
		// This is no fallback. Outside AWS, anybody may answer at the metadata address, and a forgotten
		// key must not send the token of a machine to another store.
		return []credentials.Provider{&credentials.IAM{Client: &http.Client{Timeout: roleTimeout}}}
	case l.Profile != "": // the variables may be those of the application
		return []credentials.Provider{file}
	}
	return []credentials.Provider{&credentials.EnvAWS{}, file}
}

func firstVariable(names ...string) string {
	for _, name := range names {
		if value := os.Getenv(name); value != "" {
			return value
		}
	}
	return ""
}

// chain is like credentials.Chain, which hides all errors, and sends requests unsigned if nothing is found.
type chain struct {
	providers []credentials.Provider
	current   credentials.Provider // nil until one has had credentials

	last atomic.Pointer[credentials.Value] // for redact; the library's lock guards only the fields above
}

var errNoCredentials = errors.New("no credentials for S3; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, " +
	"check the credentials file and the profile, or add ?credentials=role to the destination")

func (c *chain) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	c.current = nil
	why := errNoCredentials
	for _, p := range c.providers {
		v, err := p.RetrieveWithCredContext(cc)
		if err == nil && v.AccessKeyID != "" && v.SecretAccessKey != "" {
			c.current = p
			c.last.Store(&v)
			return v, nil
		}
		// The error of the file could quote a line with a secret. That of a role is not wrapped, because a
		// missing token would look like a missing backup.
		if _, isRole := p.(*credentials.IAM); isRole && err != nil {
			why = fmt.Errorf("no credentials for S3, because the role has failed: %s", err.Error())
		}
	}
	return credentials.Value{}, why
}

func (c *chain) Retrieve() (credentials.Value, error) { return c.RetrieveWithCredContext(nil) }

func (c *chain) IsExpired() bool { return c.current == nil || c.current.IsExpired() }

// redact removes the credentials from an error. A store or a proxy may quote the request, and the error
// is shown in the status and the log.
func (c *chain) redact(err error) error {
	v := c.last.Load()
	if err == nil || v == nil {
		return err
	}
	text := err.Error()
	for _, secret := range []string{v.SessionToken, v.SecretAccessKey, v.AccessKeyID} {
		if secret != "" {
			text = strings.ReplaceAll(text, secret, "xxxxx")
		}
	}
	if text == err.Error() {
		return err
	}
	return errors.New(text)
}
