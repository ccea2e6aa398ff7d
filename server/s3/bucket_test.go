package s3

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"chainmail/internal/backup/destination"
	"chainmail/internal/test/testenv"
)

// Retention and restores would take a part of a listing for all backups.
func TestListIsWholeOrFails(t *testing.T) {
	canceled, cancel := context.WithCancel(t.Context())
	defer cancel()
	store := openFake(t, profile, func(w http.ResponseWriter, r *http.Request) {
		prefix := r.FormValue("prefix")
		switch {
		case r.FormValue("continuation-token") == "":
			fmt.Fprintf(w, "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>"+
				"<Contents><Key>%sa</Key><Size>7</Size><ETag>e</ETag></Contents></ListBucketResult>", prefix)
		case prefix == "p/denied/":
			w.WriteHeader(http.StatusForbidden)
		case prefix == "p/canceled/":
			cancel()
		default:
			fmt.Fprintf(w, "<ListBucketResult><CommonPrefixes><Prefix>%sb/</Prefix></CommonPrefixes></ListBucketResult>", prefix)
		}
	})
	want := []destination.Entry{{Name: "a", Bytes: 7, Tag: "e"}, {Name: "b", IsDir: true}}
	if got, err := store.List(t.Context(), ""); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	for _, dir := range []string{"denied", "canceled"} {
		if got, err := store.List(canceled, dir); err == nil {
			t.Errorf("%s: got %v, want an error", dir, got)
		}
	}
}

// This test only looks at the providers, because that of a role would ask a metadata service.
func TestOnlyTheParameterSelectsARole(t *testing.T) {
	for l, want := range map[destination.Location]string{
		{}:             "EnvAWS FileAWSCredentials",
		{Profile: "p"}: "FileAWSCredentials",
		{Credentials: destination.RoleCredentials}: "IAM",
	} {
		var got []string
		for _, p := range providers(l) {
			got = append(got, strings.TrimPrefix(fmt.Sprintf("%T", p), "*credentials."))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%+v: got %v, want %s", l, got, want)
		}
	}
}

// openFake returns a bucket at a server with the handler. Its credentials file has the given text.
func openFake(t *testing.T, file string, handler http.HandlerFunc) destination.Store {
	t.Helper()
	return openFakeAt(t, destination.Location{}, file, handler)
}

// openFakeAt is like openFake, with the encryption of l.
func openFakeAt(t *testing.T, l destination.Location, file string, handler http.HandlerFunc) destination.Store {
	t.Helper()
	path := filepath.Join(t.TempDir(), "credentials")
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", path)
	t.Setenv("AWS_CONFIG_FILE", path)
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	store, err := open(destination.Location{Bucket: "bucket", Path: "p", Endpoint: server.URL, Region: "r", Profile: "test",
		Encryption: l.Encryption, KMSKey: l.KMSKey})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(store.Close)
	return store
}

const profile = "[test]\naws_access_key_id = hunter2-id\naws_secret_access_key = hunter2-key\naws_session_token = hunter2-token\n"

func TestErrorsHaveNoCredentials(t *testing.T) {
	quote := func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusBadRequest)
		fmt.Fprintf(w, "<Error><Code>Bad</Code><Message>refused %v</Message></Error>", r.Header)
	}
	for file, want := range map[string]string{profile: "refused", "[test]\nhunter2\n": "no credentials", "": "no credentials"} {
		ctx, store := t.Context(), openFake(t, file, quote)
		_, listErr := store.List(ctx, "")
		u, createErr := store.Create(ctx, "a")
		u.(*upload).id = "1"
		for i, err := range []error{listErr, createErr, store.ReadAt(ctx, "a", make([]byte, 1), 0), store.Delete(ctx, "a"),
			store.DeleteUploads(ctx, "", nil), u.Append(ctx, []byte("x")), u.Commit(ctx), u.Abort(ctx)} {
			if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
				t.Errorf("call %d: got %s, want %q without the credentials", i, got, want)
			}
		}
	}
}

// Package destination repeats a request unless its error matches one of these.
func TestOnlyTheStoreSaysThatAFileIsMissing(t *testing.T) {
	for _, x := range []struct {
		status int
		body   string
		want   error
	}{
		{http.StatusNotFound, "<Error><Code>NoSuchKey</Code></Error>", fs.ErrNotExist},
		{http.StatusNotFound, "404 page not found", nil},
		{http.StatusNotFound, "<html>no backend</html>", nil},
		{http.StatusForbidden, "<Error><Code>AccessDenied</Code></Error>", destination.ErrRefused},
		{http.StatusNotImplemented, "", nil},
		{http.StatusPartialContent, "cut", nil},
	} {
		store := openFake(t, profile, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
			w.WriteHeader(x.status)
			fmt.Fprint(w, x.body)
		})
		err := store.ReadAt(t.Context(), "a", make([]byte, 10), 0)
		isFinal := errors.Is(err, fs.ErrNotExist) || errors.Is(err, destination.ErrRefused)
		if err == nil || isFinal != (x.want != nil) || isFinal && !errors.Is(err, x.want) {
			t.Errorf("%d %s: got %v, want an error that matches %v", x.status, x.body, err, x.want)
		}
	}
}

func TestUploadAsksForEncryption(t *testing.T) {
	for l, want := range map[destination.Location]string{
		{}:                                     " ",
		{Encryption: destination.S3Encryption}: "AES256 ",
		{Encryption: destination.KMSEncryption, KMSKey: "k"}: "aws:kms k",
	} {
		store := openFakeAt(t, l, profile, func(w http.ResponseWriter, r *http.Request) {
			const header = "X-Amz-Server-Side-Encryption"
			if got := r.Header.Get(header) + " " + r.Header.Get(header+"-Aws-Kms-Key-Id"); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
			fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>")
		})
		if _, err := store.Create(t.Context(), "a"); err != nil {
			t.Error(err)
		}
	}
}

// With a region, a URL is signed without a request.
func TestOnlyAmazonsHostsCountAsAmazon(t *testing.T) {
	t.Setenv("AWS_ENDPOINT_URL", "")
	for endpoint, want := range map[string]bool{"": true, "https://s3.eu-west-1.amazonaws.com": true, "http://127.0.0.1:9000": false} {
		t.Setenv("AWS_ENDPOINT_URL_S3", endpoint)
		dest, err := destination.Open(destination.Location{Bucket: "backups"}, "") // sends no request
		if err != nil {
			t.Fatal(err)
		}
		if got := dest.IsInAmazon(); got != want {
			t.Errorf("endpoint %q: got %t, want %t", endpoint, got, want)
		}
	}
}

func TestAmazonsHostIsDualStackOnlyOnRequest(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "id")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "key")
	for _, host := range []string{"s3.eu-west-1.amazonaws.com", "s3.dualstack.eu-west-1.amazonaws.com"} {
		store, err := open(destination.Location{Bucket: "bucket", Endpoint: "https://" + host, Region: "eu-west-1"})
		if err != nil {
			t.Fatal(err)
		}
		u, err := store.(*bucket).core.PresignedGetObject(t.Context(), "bucket", "a", time.Minute, nil)
		if err != nil || u.Host != "bucket."+host {
			t.Errorf("got %v, %v; want the host %s", u, err, host)
		}
	}
}

func TestUploadsAreDeletedInAStoreThatListsNoneByPrefix(t *testing.T) {
	aborted := make(chan string, 3)
	store := openFake(t, profile, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			aborted <- r.URL.Path
			w.WriteHeader(http.StatusNoContent)
			return
		}
		fmt.Fprint(w, "<ListMultipartUploadsResult>")
		if r.FormValue("prefix") == "" {
			for _, key := range []string{"p/c/ours", "p/d/ours", "p/c/foreign"} {
				fmt.Fprintf(w, "<Upload><Key>%s</Key><UploadId>u</UploadId></Upload>", key)
			}
		}
		fmt.Fprint(w, "</ListMultipartUploadsResult>")
	})
	err := store.DeleteUploads(t.Context(), "c", func(name string) bool { return name == "ours" })
	if n := len(aborted); err != nil || n != 1 || <-aborted != "/bucket/p/c/ours" {
		t.Errorf("got %d aborts, %v; want that of p/c/ours", n, err)
	}
}

// failingRole has credentials for an hour, and fails to refresh them.
type failingRole struct {
	keysDir // for the other methods
	calls   int
}

func (r *failingRole) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	if r.calls++; r.calls > 1 {
		return credentials.Value{}, errors.New("no answer")
	}
	return credentials.Value{AccessKeyID: "id", SecretAccessKey: "key", Expiration: time.Now().Add(time.Hour)}, nil
}

func TestCredentialsOutliveAFailedRefresh(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		role := new(failingRole)
		keys := credentials.New(&chain{providers: []credentials.Provider{role}})
		began := time.Now()
		for _, err := keys.GetWithContext(nil); err == nil; _, err = keys.GetWithContext(nil) {
			time.Sleep(time.Second)
		}
		if lasted := time.Since(began); lasted < 58*time.Minute || lasted > time.Hour || role.calls > 62 {
			t.Errorf("the keys have lasted %s with %d refreshes, want almost an hour, and one in each minute", lasted, role.calls)
		}
	})
}

func TestKeysInADirectoryFollowARotation(t *testing.T) {
	dir := t.TempDir()
	t.Setenv(keysDirVariable, dir)
	t.Setenv("AWS_ACCESS_KEY_ID", "stale")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "stale")
	keys := credentials.New(&chain{providers: providers(destination.Location{})})
	for _, want := range []string{"first", "second"} {
		for _, name := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(want+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := keys.GetWithContext(nil); err != nil || got.AccessKeyID != want || got.SecretAccessKey != want {
			t.Errorf("got %+v, %v; want %s", got, err, want)
		}
	}
}
