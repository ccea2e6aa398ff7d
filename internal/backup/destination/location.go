package destination

import (
	"errors"
	"fmt"
	"net/url"
	"path"
	"path/filepath"
	"strings"
)

// Location says where backups are: in a directory, or in an S3 bucket.
type Location struct {
	Bucket string // "" for a directory
	Path   string // the directory, or the prefix in the bucket without slashes around it

	Endpoint, Region, Profile string // of the bucket; "": from the environment
	Credentials               string // "" or RoleCredentials
	Encryption                string // by the store: "" for its default, S3Encryption or KMSEncryption
	KMSKey                    string // only with KMSEncryption; "" for the account's default key
}

// The values of Location.Encryption, as in the header x-amz-server-side-encryption.
const (
	S3Encryption  = "AES256"
	KMSEncryption = "aws:kms"
)

// RoleCredentials selects the role of the pod, the task or the machine. Only then is a metadata service asked.
const RoleCredentials = "role"

// IsURL reports whether text is meant as a URL, not as a path.
func IsURL(text string) bool {
	return strings.Contains(text, "://") || strings.HasPrefix(strings.ToLower(text), "s3:")
}

// MayHaveSecret reports whether text is a URL that must not be shown. Parse accepts none with a secret.
func MayHaveSecret(text string) bool {
	_, err := parseURL(text)
	return IsURL(text) && err != nil
}

// Parse parses the path of a directory, or s3://BUCKET/PREFIX with the parameters of a Location.
// Its errors never quote the text, in which somebody may have put a secret.
func Parse(text string) (Location, error) {
	switch {
	case text == "" || text != strings.TrimSpace(text):
		return Location{}, errors.New("it is empty, or has space around it")
	case strings.HasPrefix(text, "~") || strings.HasPrefix(text, "$"):
		return Location{}, fmt.Errorf("it begins with %s, which only a shell expands; write the whole path", text[:1])
	case !IsURL(text):
		return Location{Path: filepath.Clean(text)}, nil
	}
	l, err := parseURL(text)
	if err == nil && OpenS3 == nil {
		err = errors.New(`S3 is not part of this program; add this import to it: _ "chainmail/server/s3"`)
	}
	return l, err
}

func parseURL(text string) (l Location, _ error) {
	u, err := url.Parse(text)
	switch {
	case strings.Contains(text, "@"):
		return l, errors.New("it must not contain credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead")
	case err != nil || u.Scheme != "s3" || u.Host == "" || u.Fragment != "":
		return l, errors.New("write the path of a directory, or s3://BUCKET/PREFIX")
	case strings.Contains(u.Host, ":"):
		return l, errors.New("it must begin with the bucket; name the server as in s3://BUCKET?endpoint=https://HOST:PORT")
	}
	l.Bucket = u.Host
	l.Path = strings.Trim(path.Clean("/"+u.Path), "/")
	errQuery := errors.New(`the allowed parameters are "endpoint", "region", "profile", "credentials", ` +
		`"sse" and "kms_key", each once and with a value`)
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return l, errQuery
	}
	parameters := l.parameters()
	for name, values := range query {
		if parameters[name] == nil || len(values) > 1 || values[0] == "" {
			return l, errQuery
		}
		*parameters[name] = values[0]
	}
	if l.Credentials != "" && (l.Credentials != RoleCredentials || l.Profile != "") {
		return l, errors.New(`"credentials" must be "role", and cannot be combined with "profile"`)
	}
	if l.Encryption != KMSEncryption && (l.KMSKey != "" || l.Encryption != "" && l.Encryption != S3Encryption) {
		return l, errors.New(`"sse" must be "AES256" or "aws:kms", and "kms_key" requires "aws:kms"`)
	}
	if l.Endpoint != "" {
		_, err = ParseEndpoint(l.Endpoint)
	}
	return l, err
}

// ParseEndpoint parses the address of an S3 server.
func ParseEndpoint(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "" ||
		strings.TrimSuffix(text, "/") != u.Scheme+"://"+u.Host {
		return nil, errors.New("write the endpoint as https://HOST or https://HOST:PORT")
	}
	return u, nil
}

func (l *Location) parameters() map[string]*string {
	return map[string]*string{"endpoint": &l.Endpoint, "region": &l.Region, "profile": &l.Profile, "credentials": &l.Credentials,
		"sse": &l.Encryption, "kms_key": &l.KMSKey}
}

// Join returns the location of a file or a directory in l.
func (l Location) Join(name string) Location {
	l.Path = path.Join(l.Path, name)
	return l
}

// String returns l in the form that Parse accepts.
func (l Location) String() string {
	if l.Bucket == "" {
		return l.Path
	}
	query := url.Values{}
	for name, value := range l.parameters() {
		if *value != "" {
			query.Set(name, *value)
		}
	}
	readable := strings.NewReplacer("%3A", ":", "%2F", "/").Replace(query.Encode())
	return (&url.URL{Scheme: "s3", Host: l.Bucket, Path: l.Path, RawQuery: readable}).String()
}
