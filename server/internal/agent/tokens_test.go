package agent

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"chainmail/internal/api"
)

func TestReadClusterKeys(t *testing.T) {
	if keys, err := clusterKeys(""); err != nil || keys != nil {
		t.Errorf("without a file: %q, %v", keys, err)
	}
	file := filepath.Join(t.TempDir(), "cluster.key")
	if _, err := clusterKeys(file); err == nil {
		t.Error("a missing file is taken for no key")
	}
	good := strings.Repeat("k", 32)
	for text, want := range map[string]string{
		"":                            "has no key",
		"# none\n":                    "has no key",
		good + "\nshort\n":            ":2: a key needs at least 32 characters",
		good[1:] + " \r\n\n":          ":1: a key needs at least 32 characters",
		"\ufeff# " + good:             "has no key",
		"\ufeff" + good + "\r# new\r": "",
		good + " # old":               ":1: the line is neither",
		`"` + good + `"`:              ":1: the line is neither",
		"${" + good + "}":             ":1: the line is neither",
		good + "\n\xe4":               ":2: the text is not valid UTF-8",
		good + "\n":                   "",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		keys, err := clusterKeys(file)
		switch {
		case want == "" && (err != nil || len(keys) != 1 || !bytes.Equal(keys[0], []byte(good))):
			t.Errorf("%q: %q, %v", text, keys, err)
		case want != "" && (err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), good[1:])):
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestParseGrants(t *testing.T) {
	token := strings.Repeat("t", 32)
	hash := fmt.Sprintf("%x", api.HashToken(token))
	want := api.Grants{{Token: api.HashToken(token), Right: api.Read}, {Token: api.HashToken(token), Right: api.Operate}}
	for _, text := range []string{"read " + token + "\noperate\t" + token,
		"read sha256:" + hash + "\r\noperate  sha256:" + strings.ToUpper(hash) + "\n"} {
		if got, err := parseGrants("f", text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %x, %v", text, got, err)
		}
	}
	want = api.Grants{{Certificate: "client/shop", Permission: api.Permission{Type: "bank", Method: "*"}},
		{Certificate: "admin/me", Right: api.Operate}}
	if got, err := parseGrants("f", "ask bank.*  certificate:client/shop\noperate certificate:admin/me"); err != nil ||
		!reflect.DeepEqual(got, want) {
		t.Errorf("certificates: %v, %v", got, err)
	}
	const name = "f:1: certificate: is not followed by client/ID, admin/ID or metrics/ID"
	for text, want := range map[string]string{
		"read " + token:                    "gives nobody the right operate",
		"# none\nwrite " + token:           "f:2: the line does not begin with metrics, read, ask or operate",
		"ask bank " + token:                "f:1: ask is not followed by a permission; write ask TYPE.METHOD",
		"ask " + token:                     "f:1: ask is not followed by a permission",
		"ask bank.* " + token[1:]:          "f:1: a token needs at least 32 characters",
		"ask bank.* " + token:              "gives nobody the right operate",
		"operate abc # " + token:           "f:1: a comment would become a part of the token",
		"operate " + token[1:]:             "f:1: a token needs at least 32 characters",
		"operate sha256:" + hash[2:]:       "f:1: sha256: is not followed by the 64 hexadecimal digits",
		"operate sha256:" + hash + "00":    "f:1: sha256: is not followed by the 64 hexadecimal digits",
		"operate sha256:" + hash[1:] + "g": "f:1: sha256: is not followed by the 64 hexadecimal digits",
		"operate sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855": "f:1: " +
			"sha256: is followed by the hash of an empty text",
		"operate " + token + " monitoring":   "f:1: the line has too many words",
		"operate sha256: " + hash:            "f:1: the line has too many words",
		"operate SHA256:" + hash:             "f:1: write a hash as sha256:HEX",
		"operate sha256-" + hash:             "f:1: write a hash as sha256:HEX",
		"operate Certificate:admin/" + token: "f:1: write a hash as sha256:HEX, and a certificate as",
		"operate admin/" + token:             "f:1: write a hash as sha256:HEX, and a certificate as",
		"operate hash:" + hash:               "f:1: a token has only letters",
		"operate <" + token + ">":            "f:1: a token has only letters",
		"operate " + token + "," + token:     "f:1: a token has only letters",
		"operate certificate:admin/a,b":      name,
		"operate certificate:me":             name,
		"operate certificate:":               name,
		"operate certificate:member/a":       name,
		"operate certificate:admin/a/b":      name,
	} {
		if _, err := parseGrants("f", text); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), token[1:]) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}
