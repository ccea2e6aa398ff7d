package s3

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/backup/destination"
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
				"<Contents><Key>%sa</Key><Size>7</Size></Contents></ListBucketResult>", prefix)
		case prefix == "p/denied/":
			w.WriteHeader(http.StatusForbidden)
		case prefix == "p/canceled/":
			cancel()
		default:
			fmt.Fprintf(w, "<ListBucketResult><CommonPrefixes><Prefix>%sb/</Prefix></CommonPrefixes></ListBucketResult>", prefix)
		}
	})
	want := []destination.Entry{{Name: "a", Bytes: 7}, {Name: "b", IsDir: true}}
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
	path := filepath.Join(t.TempDir(), "credentials")
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", path)
	t.Setenv("AWS_CONFIG_FILE", path)
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	store, err := open(destination.Location{Bucket: "bucket", Path: "p", Endpoint: server.URL, Region: "r", Profile: "test"})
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
