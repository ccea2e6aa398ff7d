package examples

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"chainmail/internal/api"
	"chainmail/internal/pki/certs"
	"chainmail/internal/test/testenv"
	"chainmail/server/httpapi"
	"chainmail/transport"
)

// helpsRun checks that the viewer can move the run order/o1 on and cancel it, but cannot change the members.
func (b *browser) helpsRun() {
	b.t.Helper()
	b.goTo("#/workflows/order/o1")
	b.offers("Cancel the run, Send approved")
	b.doubleClick("#signals button")
	b.receipt("The run received the signal")
	b.choose("#cancel")
	b.doubleClick("#sure button")
	b.receipt("Cancel order/o1 The run is")
	b.shows("run", "Status canceled")
	b.goTo("#/cluster")
	b.shows("members", "leader")
	b.await(`performance.getEntriesByType("resource").some(x => x.name.endsWith("allowed?type=&key="))`)
	b.shows("edit", "")
}

// offersMethods waits until the page of an account offers exactly these methods.
func (b *browser) offersMethods(key, want string) {
	b.t.Helper()
	b.goTo("#/actors/account/" + key)
	b.shows("title", key)
	b.shows("call", "Call a method "+want+" Call")
}

// The console is behind a proxy that replaces Host, and has a name for which browsers send no Sec-Fetch-Site.
func TestConsoleOffersWhatATokenMayAsk(t *testing.T) {
	n := startShop(t)
	support := api.HashToken("support-staff")
	h := api.NewServer(n, api.Options{Grants: api.Grants{
		{Token: support, Right: api.Read}, {Token: support, Permission: api.Permission{Type: "order", Method: "*"}},
		{Token: api.HashToken("clerk"), Right: api.Read},
		{Token: api.HashToken("clerk"), Permission: api.Permission{Type: "order", Method: "signal:approved"}},
	}})
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Host = "localhost"
		r.Header.Del("Sec-Fetch-Site")
		h.ServeHTTP(w, r)
	}))
	t.Cleanup(s.Close)
	t.Cleanup(h.Close)
	b := openPage(t, s.URL+"/ui/#/workflows/order/o1")
	for token, character := range map[string]string{"“support”": "U+201C", "sup\u200bport": "U+200B"} {
		b.login(token)
		b.shows("problem", character)
		b.shows("health", "The token is not valid")
	}
	b.login("clerk")
	b.offers("Send approved")
	b.login("support-staff")
	b.helpsRun()
	b.offersMethods("ada", "get")
	b.await(`!document.querySelector("footer").innerText.includes("read")`) // this token can do more
}

// An application grants the right write by its own login, and only for some keys.
func TestConsoleOffersWhatAnApplicationAllows(t *testing.T) {
	n := startShop(t)
	h := httpapi.New(n, httpapi.Options{Allow: func(r *http.Request) httpapi.Right {
		if _, err := r.Cookie("session"); err != nil {
			return httpapi.Open
		}
		if r.PathValue("key") == "boss" {
			return httpapi.Read
		}
		return httpapi.Write
	}})
	mux := http.NewServeMux()
	mux.Handle("/ops/", http.StripPrefix("/ops", h))
	mux.HandleFunc("/login", func(w http.ResponseWriter, r *http.Request) {
		http.SetCookie(w, &http.Cookie{Name: "session", Value: "ada"})
		http.Redirect(w, r, "/ops/ui", http.StatusFound)
	})
	s := httptest.NewServer(mux)
	t.Cleanup(s.Close)
	t.Cleanup(h.Close)
	b := openPage(t, s.URL+"/login")
	b.shows("members", "leader")
	b.helpsRun()
	b.offersMethods("boss", "get")
	b.offersMethods("ada", "credit (writes) get")
}

func TestConsoleOffersWhatACertificateAllows(t *testing.T) {
	n := startShop(t)
	home := t.TempDir()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ca, err := certs.CreateCA(home, certs.CALifetime)
	check(err)
	issue := func(role, id string) certs.Pair {
		pair, err := certs.Create(home, home, certs.Request{Cluster: "prod", Role: role, ID: id, Lifetime: certs.CertLifetime})
		check(err)
		return pair
	}
	own := issue(transport.RoleMember, "dev")
	certificate, err := tls.LoadX509KeyPair(own.Cert, own.Key)
	check(err)
	pem, err := os.ReadFile(ca.Cert)
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	h := api.NewServer(n, api.Options{Cluster: "prod"})
	s := httptest.NewUnstartedServer(h)
	s.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: roots}
	s.StartTLS()
	t.Cleanup(s.Close)
	t.Cleanup(h.Close)

	importCertificate(t, home, ca, issue(transport.RoleClient, "me"))
	b := openPageAt(t, home, s.URL+"/ui/")
	b.shows("members", "leader")
	b.helpsRun()
	b.offersMethods("ada", "credit (writes) get")
}

// importCertificate makes the browser with the given home directory trust a CA, and present a certificate unasked.
func importCertificate(t *testing.T, home string, ca, own certs.Pair) {
	t.Helper()
	database, profile, p12 := filepath.Join(home, ".pki", "nssdb"), filepath.Join(home, "Default"), filepath.Join(home, "me.p12")
	for _, dir := range []string{database, profile} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range [][]string{
		{"openssl", "pkcs12", "-export", "-in", own.Cert, "-inkey", own.Key, "-passout", "pass:", "-out", p12},
		{"certutil", "-d", "sql:" + database, "-N", "--empty-password"},
		{"certutil", "-d", "sql:" + database, "-A", "-n", "ca", "-t", "C,,", "-i", ca.Cert},
		{"pk12util", "-d", "sql:" + database, "-i", p12, "-W", ""},
	} {
		if out, err := exec.CommandContext(t.Context(), testenv.Program(t, line[0]), line[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", line[0], err, out)
		}
	}
	const preferences = `{"profile": {"content_settings": {"exceptions": {"auto_select_certificate":
		{"https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}}}}}}`
	if err := os.WriteFile(filepath.Join(profile, "Preferences"), []byte(preferences), 0o600); err != nil {
		t.Fatal(err)
	}
}
