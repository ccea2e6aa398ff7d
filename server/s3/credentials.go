package s3

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"chainmail/internal/backup/destination"
)

// roleTimeout bounds a request for the credentials of a role. The library makes it without a deadline,
// and all other requests wait for it.
const roleTimeout = 10 * time.Second

// refreshRetryInterval is how long the old credentials of a role are used after a refresh has failed.
const refreshRetryInterval = time.Minute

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
	case os.Getenv(keysDirVariable) != "":
		return []credentials.Provider{keysDir(os.Getenv(keysDirVariable)), &credentials.EnvAWS{}, file}
	}
	return []credentials.Provider{&credentials.EnvAWS{}, file}
}

const keysDirVariable = "CLUSTER_AWS_KEYS_DIR"

// keysDir provides the keys in a directory with a file for each variable, such as a mounted Secret of Kubernetes.
// Unlike variables, these follow a rotation.
type keysDir string

func (d keysDir) Retrieve() (credentials.Value, error) {
	read := func(name string) string {
		text, _ := os.ReadFile(filepath.Join(string(d), name)) // without keys, the next provider is asked
		return strings.TrimSpace(string(text))
	}
	return credentials.Value{AccessKeyID: read("AWS_ACCESS_KEY_ID"), SecretAccessKey: read("AWS_SECRET_ACCESS_KEY"),
		SessionToken: read("AWS_SESSION_TOKEN"), SignerType: credentials.SignatureV4}, nil
}

func (d keysDir) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return d.Retrieve()
}

func (keysDir) IsExpired() bool { return true }

// chain is like credentials.Chain, which hides all errors, and sends requests unsigned if nothing is found.
type chain struct {
	providers []credentials.Provider
	current   credentials.Provider // nil until one has had credentials
	retryAt   time.Time            // of a failed refresh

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
	// A role is refreshed well before its credentials expire.
	if last := c.last.Load(); last != nil && time.Until(last.Expiration) > refreshRetryInterval {
		c.retryAt = time.Now().Add(refreshRetryInterval)
		return *last, nil
	}
	return credentials.Value{}, why
}

func (c *chain) Retrieve() (credentials.Value, error) { return c.RetrieveWithCredContext(nil) }

func (c *chain) IsExpired() bool {
	return !time.Now().Before(c.retryAt) && (c.current == nil || c.current.IsExpired())
}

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
